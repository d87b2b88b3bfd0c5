// The requests that read, write and delete a value.
//
// A user presses Delete on the key "junk", and clicks "precious" while the node is slow. Code that looked at
// the form again after an `await` would now delete the wrong key. So an action takes its *target*,
// `{ key, node }`, once, at the click (see `currentTarget`). Nothing in this file looks at the document.
//
// A read or a write returns the value's *revision*, `{ version, tag, deadline }`, or null for no value:
//
// - `version` is in the form that `versionOf` returns.
// - `tag` is the ETag, on which a later write can be conditional. It is null if a proxy has removed it.
// - `deadline` is `{ at, endMs }`, or null if the value never expires. `at` is by the browser's clock, and
//   only accurate to a second. `endMs` is exact and by the node's clock, or null if it is not known.

// @ts-check

/** Later actions on a key wait for a write (write_queue.js), so no request may hang forever. */
const KEY_REQUEST_TIMEOUT_MS = 60_000;

/** The status of a write whose condition does not hold. */
const PRECONDITION_FAILED = 412;

/** The status of a request that the node cannot serve now. */
const UNAVAILABLE = 503;

/** What a write without a condition expects. To expect a missing key, pass null instead. */
const ANY_REVISION = Symbol("any revision");

/** A node treats any later expiry time as this one. */
const END_MS_MAX = 2 ** 63;

/** The failure of a request that was never sent, or whose last attempt has changed nothing. */
class RefusalError extends Error {
  /** `status` is that of the response, or null if no request was sent. */
  constructor(message, status = null) {
    super(message);
    this.status = status;
  }
}

/** The failure of a write that may have taken effect, for example because only its response was lost. */
class UnknownOutcomeError extends Error {}

/** Throws if no request can be sent, because the node has left or the key does not fit in a URL. */
function checkTarget({ key, node }) {
  if (hasLeft(node)) {
    // The message is in the past tense, because it stays on the page when the node returns.
    throw new RefusalError(`${addressOf(node)} had left the cluster, so nothing was sent`);
  }
  if (key.encoded === "") {
    throw new RefusalError("the key is empty");
  }
  if (!fitsInUrl(key.encoded)) {
    throw new RefusalError("a browser cannot put this key in a URL; use ./run_client.sh");
  }
}

function urlOf({ key, node }) {
  return `${BASE_URL}${node.proxyPath}/keys/${key.encoded}`;
}

/** Returns the successful response, or null if the key has no value. Throws in any other case. */
async function requestKey(target, { method = "GET", query = "", headers = {}, body = null } = {}) {
  checkTarget(target);

  const signal = AbortSignal.timeout(KEY_REQUEST_TIMEOUT_MS);
  const response = await fetch(urlOf(target) + query, { method, headers, body, signal });
  if (response.ok) {
    return response;
  }

  const { status } = response;
  const reason = (await response.text()).trim() || `status ${status}`;

  // A request for a node that has left the cluster gets 404 too, but with another text and no ETag. Either
  // sign is enough, because a proxy may remove the header, or replace the text.
  const isAboutKey = response.headers.has("ETag") || reason === "no such key";
  if (status === 404 && isAboutKey) {
    return null;
  }

  if (status === PRECONDITION_FAILED) {
    throw new RefusalError("the key has changed meanwhile", status);
  }

  const isRefusal = status < 500 || status === UNAVAILABLE || status === 507;
  throw isRefusal ? new RefusalError(reason, status) : new Error(reason);
}

/**
 * Returns the value's revision with `bytes` and `length` added, or null if the key has no value. `bytes` is
 * null if there are more than `bytesMax`.
 */
async function readKey(target, bytesMax = Infinity) {
  const requestedAt = Date.now();
  const response = await requestKey(target);
  if (response === null) {
    return null;
  }

  const { version, tag } = await findVersion(target, response);
  const deadline = await findDeadline(target, version, response, requestedAt);

  // A proxy that compresses the response leaves out its length.
  const announcedLength = Number(response.headers.get("Content-Length"));
  if (announcedLength > bytesMax) {
    response.body.cancel();
    return { bytes: null, length: announcedLength, version, tag, deadline };
  }

  // This throws if the body is incomplete.
  const bytes = new Uint8Array(await response.arrayBuffer());
  return { bytes: bytes.length > bytesMax ? null : bytes, length: bytes.length, version, tag, deadline };
}

/**
 * The header `Ttl` is rounded up, and counts from an unknown moment between the request and the response. The
 * key's record has the exact deadline, but by the node's clock. That clock may differ from the browser's, so
 * `at` is the record's deadline, clamped to the earliest and the latest time that `Ttl` can mean.
 */
async function findDeadline(target, version, response, requestedAt) {
  if (!response.headers.has("Ttl")) {
    return null;
  }

  const seconds = Number(response.headers.get("Ttl"));
  const earliest = requestedAt + (seconds - 1) * 1000;
  const latest = Date.now() + seconds * 1000;

  const endMs = await findEndMs(target, version);
  return { at: Math.max(earliest, Math.min(endMs ?? latest, latest)), endMs };
}

/** Returns null if the node's record cannot be read, or is already that of another version. */
async function findEndMs(target, version) {
  const record = await fetchRecord(target);
  return record && versionOf(record) === version ? record.end_ms : null;
}

/**
 * Returns the `version` and the `tag` of the value that `response` has read or stored.
 *
 * The ETag has the version as 32 hexadecimal digits. Raft mode adds the cluster id and a checksum, and a
 * proxy that compresses may add `W/` or `-gzip`, or remove the header. Without those digits, this takes the
 * version of the key's record. That is the second choice, because another client may have written the key in
 * between.
 */
async function findVersion(target, response) {
  const match = response.headers.get("ETag")?.match(/([0-9a-f]{32})(\.[0-9a-f]{16}(-[0-9a-f]{8})?)?/);
  if (!match) {
    return { version: versionOf(await fetchRecord(target)), tag: null };
  }
  return { version: match[1], tag: `"${match[0]}"` };
}

/** Returns the node's record of the key (see inspector.js), or null if it has none or the request fails. */
function fetchRecord({ key, node }) {
  return fetchJson(node, `/records/${key.encoded}`).catch(() => null);
}

/**
 * Returns the header that makes a write fail unless the key has the revision `expected`. Returns `undefined`
 * for `ANY_REVISION`, or if the node cannot check a condition. In eventual mode, a node with peers cannot,
 * because another node may be accepting a write to the key at the same time.
 */
function conditionFor({ node }, expected) {
  const checksConditions = isRaftMode() || node.status?.peers.length === 0;
  if (!checksConditions || expected === ANY_REVISION) {
    return undefined;
  }
  if (expected === null) {
    return { "If-None-Match": "*" };
  }
  return expected.tag === null ? undefined : { "If-Match": expected.tag };
}

/** Stores `body` until `deadline`, and returns the new revision. For `expected`, see `conditionFor`. */
async function writeKey(target, body, deadline, expected) {
  const headers = conditionFor(target, expected);
  const response = await requestWrite(target, { method: "PUT", query: queryFor(deadline), headers, body });

  const { version, tag } = await findVersion(target, response);
  if (deadline?.endMs === null) {
    return { version, tag, deadline: { at: deadline.at, endMs: await findEndMs(target, version) } };
  }
  return { version, tag, deadline };
}

/** The remaining seconds are rounded up, so sending those would postpone the deadline with every edit. */
function queryFor(deadline) {
  if (deadline === null) {
    return "";
  }
  if (deadline.endMs === null) {
    return `?ttl=${secondsUntil(deadline)}`;
  }
  return `?end_ms=${Math.min(deadline.endMs, END_MS_MAX)}`;
}

function deleteKey(target, expected) {
  return requestWrite(target, { method: "DELETE", headers: conditionFor(target, expected) });
}

async function requestWrite(target, options) {
  try {
    return await requestKey(target, options);
  } catch (error) {
    throw error instanceof RefusalError ? error : new UnknownOutcomeError(error.message);
  }
}

/** Rounds up, because a node accepts only a positive number of whole seconds. */
function secondsUntil(deadline) {
  return Math.max(1, Math.ceil((deadline.at - Date.now()) / 1000));
}

function hasPassed(deadline) {
  return deadline !== null && deadline.at <= Date.now();
}

/** Whether there is a revision, and its time to live has run out. */
function hasExpired(revision) {
  return hasPassed(revision?.deadline ?? null);
}
