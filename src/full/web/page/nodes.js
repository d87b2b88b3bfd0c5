// The page's model of the cluster, and the polling that keeps it up to date.
//
// Say the page was loaded from node A, the *local node*. A's `/status.json` lists the peers B and C.
// The browser may send requests only to A, so it reaches B through A's reverse proxy, at
// `/nodes/<id of B>/status.json`. The proxy works even if fault injection has cut the link to B, which
// is how one page can show both sides of a partition.
//
// Each node is polled on its own, so a slow node does not delay the others. The model is therefore
// not a consistent snapshot: two nodes' statuses can be from different moments.

const POLL_INTERVAL_MS = 1000;

/** A node that takes longer than this to reply to a poll counts as unreachable. */
const POLL_TIMEOUT_MS = 2500;

/** The status of a response to a missing or wrong password. */
const UNAUTHORIZED = 401;

/** The number of line patterns in the style sheet, whose classes are `n0` to `n6`. */
const LINE_PATTERN_COUNT = 7;

/**
 * The URL that paths are relative to. It includes the page's directory, because a proxy may serve
 * the page under a prefix. It leaves out any password in the page's URL, which `fetch` would reject.
 */
const BASE_URL = location.origin + location.pathname.replace(/\/[^/]*$/, "");

/** Compares addresses with numbers in numeric order, so that port 9000 comes before port 10000. */
const ADDRESS_COLLATOR = new Intl.Collator("en", { numeric: true });

/** The node that served this page. */
const localNode = createNode(null);

/** The other members that the local node knows, by node id. */
const remoteNodes = new Map();

/** All nodes, sorted by address, so that every node's page uses the same order. */
let nodes = [localNode];

/** Creates the model of the member with the id `remoteId`, or of the local node if that is null. */
function createNode(remoteId) {
  return {
    remoteId,
    // The prefix of the paths at which this node is reached.
    proxyPath: remoteId === null ? "" : `/nodes/${remoteId}`,
    // The node's address according to the local node, for use until the node itself has replied.
    peerAddress: null,

    // The last reply to `/status.json`. It is kept while the node is unreachable.
    status: null,
    // When `status` arrived, by `performance.now()`.
    lastPolledAt: null,
    // Why the last poll failed, or "" if it did not.
    error: "",
    // Whether it failed because the node does not accept the browser's password.
    needsLogin: false,
    // The most recent lines of the node's log.
    events: [],

    // The node's record of the inspected key: `null` if it has none, `undefined` if not fetched.
    record: undefined,
    // The percent-encoded key that `record` belongs to, and when the record was requested.
    recordKey: null,
    recordRequestedAt: 0,
    // The last record that the node has reported of each key that was shown recently (newer_copies.js).
    rememberedRecords: new Map(),

    isPolling: false,
    // Whether to poll again as soon as the poll in flight has finished.
    needsRepoll: false,
  };
}

/** Returns a node's id. The local node's id is `undefined` until its first status arrives. */
function idOf(node) {
  return node.remoteId ?? node.status?.node_id;
}

function findNode(id) {
  return nodes.find(node => idOf(node) === id);
}

/** Whether `node` is no longer polled. A member that returns gets a new model, even if it has the same id. */
function hasLeft(node) {
  return !nodes.includes(node);
}

function addressOf(node) {
  return node.status?.address ?? node.peerAddress ?? location.host;
}

/**
 * Returns what the page calls a node: its address, without what all nodes have in common. As in the demo,
 * the nodes of a local cluster go by their ports. Hosts in one domain go by their first labels.
 */
function nameOf(node) {
  const address = addressOf(node);
  if (nodes.length === 1) {
    return address;
  }
  if (nodes.every(other => addressOf(other).startsWith("localhost:"))) {
    return String(portOf(node));
  }

  const domainAndPort = domainAndPortOf(node);
  if (domainAndPort !== null && nodes.every(other => domainAndPortOf(other) === domainAndPort)) {
    return address.slice(0, -domainAndPort.length);
  }
  return address;
}

/** Returns ".example.com:6379" for "db-1.example.com:6379", and null for an IP address or a bare name. */
function domainAndPortOf(node) {
  return addressOf(node).match(/^[a-z][\w-]*(\..+)$/i)?.[1] ?? null;
}

function portOf(node) {
  return Number(addressOf(node).split(":").at(-1));
}

/** Returns the CSS class for the node's line in a chart. Colours are reserved for terms. */
function lineClassOf(node) {
  const index = Math.max(0, nodes.indexOf(node));
  return `n${index % LINE_PATTERN_COUNT}`;
}

function isUnreachable(node) {
  return node.status === null || node.error !== "";
}

/** Whether the last poll has found the node able to serve its clients. */
function isAvailable(node) {
  return !isUnreachable(node) && isReady(node.status);
}

function awaitsFirstPoll(node) {
  return node.status === null && node.error === "";
}

function reachableNodes() {
  return nodes.filter(node => !isUnreachable(node));
}

/** Whether a status would pass the readiness probe, `/readyz`. */
function isReady(status) {
  return status.not_ready.length === 0;
}

/** Returns the samples in a status, oldest first. A node takes one sample every second. */
function samplesOf(status) {
  return status.history.map(([requestRate, p50Ns, p99Ns]) => ({ requestRate, p50Ns, p99Ns }));
}

function currentRequestRate(status) {
  return samplesOf(status).at(-1)?.requestRate ?? 0;
}

function isRaftMode() {
  return Boolean(localNode.status?.raft_role);
}

/**
 * Returns the Raft leader, or `undefined` if no reachable node claims to be the leader. A leader that
 * is cut off keeps its role until it notices, so two nodes can claim it. The higher term wins.
 */
function findLeader() {
  const claimants = reachableNodes().filter(node => node.status.raft_role === "leader");
  claimants.sort((a, b) => b.status.raft_term - a.status.raft_term);
  return claimants[0];
}

/** Returns the Raft role in a status, or null. It tells the two phases of an election apart. */
function roleOf(status) {
  return status.is_pre_candidate ? "pre-candidate" : status.raft_role;
}

/** Describes a node's role, or why the page does not know it. */
function describeRole(node) {
  if (awaitsFirstPoll(node)) {
    return "no reply yet";
  }
  if (isUnreachable(node)) {
    // All requests go through the local node. While it is down, the others may well be running.
    const isProxyDown = node !== localNode && localNode.error !== "";
    return isProxyDown || localNode.needsLogin ? "unknown" : "unreachable";
  }

  // A Raft role always takes two lines, so that a longer one does not push the table down.
  const role = roleOf(node.status);
  if (role) {
    return `${role}\nin term ${node.status.raft_term}`;
  }
  if (isShownAsWritable(node)) {
    return "accepts writes";
  }
  return isReady(node.status) ? "ready" : "not ready";
}

/** Whether to say that a node in eventual mode accepts writes. An experiment asks the user to predict it. */
function isShownAsWritable(node) {
  return isAvailable(node) && activeExperiment === null;
}

/** Sends a request to a node. Unless the response is a success, throws with its body and `status`. */
async function fetchFromNode(node, path, options = {}) {
  const response = await fetch(BASE_URL + node.proxyPath + path, options);
  if (!response.ok) {
    const reason = await response.text();
    throw Object.assign(new Error(reason.trim()), { status: response.status });
  }
  return response;
}

async function fetchJson(node, path) {
  const response = await fetchFromNode(node, path, { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) });
  return response.json();
}

/**
 * Updates the model of one node, and then redraws the page. A node has at most one poll in flight.
 *
 * Pass `force` after changing something. A poll that is already in flight may have missed the change,
 * so another one then follows it at once.
 */
async function pollNode(node, { force = false } = {}) {
  if (node.isPolling) {
    node.needsRepoll ||= force;
    return;
  }

  node.isPolling = true;
  node.needsRepoll = false;
  try {
    await pollStatusAndEvents(node);
    await pollInspectedRecord(node);
  } catch (error) {
    node.error = error.name === "TimeoutError" ? "timed out" : error.message;
    node.needsLogin = node === localNode && await isLoginFailure(error);
  }
  node.isPolling = false;

  scheduleRender();
  if (node.needsRepoll) {
    pollNode(node);
  }
}

/**
 * If the node refuses the password, the browser may hold the poll to ask the user for another, and the poll
 * times out. A request without a password gets no such dialog, so it shows whether the node is responding.
 *
 * But a node that was only paused may have resumed since the poll, and refuses that request too. So the
 * login has failed only if the poll then fails again.
 */
async function isLoginFailure(error) {
  if (error.name !== "TimeoutError") {
    return error.status === UNAUTHORIZED;
  }

  const options = { credentials: "omit", signal: AbortSignal.timeout(POLL_TIMEOUT_MS) };
  const response = await fetch(`${BASE_URL}/status.json`, options).catch(() => null);
  if (response?.status !== UNAUTHORIZED) {
    return false;
  }

  try {
    await fetchJson(localNode, "/status.json");
    return false;
  } catch {
    return true;
  }
}

/** Polls every node without waiting for the next interval, to show the effect of a user's action. */
function pollAllNodesNow() {
  for (const node of nodes) {
    pollNode(node, { force: true });
  }
}

async function pollStatusAndEvents(node) {
  const status = await fetchJson(node, "/status.json");

  // The proxy connects to the member's last known address, which a different node may have taken.
  if (node !== localNode && status.node_id !== idOf(node)) {
    throw new Error("a different node now uses this address");
  }

  // Event numbers start over when a node restarts, so the run id has to be compared too.
  const hasNewEvents = status.last_event !== node.status?.last_event || status.run_id !== node.status?.run_id;

  node.status = status;
  node.error = "";
  node.needsLogin = false;
  node.lastPolledAt = performance.now();

  if (node === localNode) {
    updateNodes(status.peers);
  }
  if (hasNewEvents) {
    node.events = await fetchJson(node, "/events");
  }
}

async function pollInspectedRecord(node) {
  const key = inspectedKey();
  const requestedAt = performance.now();

  // Only the status says whether a node is reachable. This request can fail because of the key, for example
  // if the browser's cookies leave no room for a long one.
  const record = key === null ? undefined : await fetchJson(node, `/records/${key}`).catch(() => undefined);

  // The inspector would show this record as that of the key which the user has chosen meanwhile.
  if (key !== inspectedKey()) {
    return;
  }

  node.record = record;
  node.recordKey = key;
  node.recordRequestedAt = requestedAt;
  if (record !== undefined) {
    rememberRecord(node, key, record);
  }
}

/** Adds and removes nodes so that they match the local node's list of peers. */
function updateNodes(peers) {
  // The proxy finds a member by its id. A seed (an address given with `--peer`) has no id until it replies.
  const addressesById = new Map();
  for (const peer of peers) {
    if (peer.id && peer.id !== idOf(localNode)) {
      addressesById.set(peer.id, peer.address);
    }
  }

  for (const id of remoteNodes.keys()) {
    if (!addressesById.has(id)) {
      remoteNodes.delete(id);
    }
  }
  for (const [id, address] of addressesById) {
    if (!remoteNodes.has(id)) {
      remoteNodes.set(id, createNode(id));
    }
    remoteNodes.get(id).peerAddress = address;
  }

  nodes = [localNode, ...remoteNodes.values()];
  nodes.sort((a, b) => ADDRESS_COLLATOR.compare(addressOf(a), addressOf(b)));
}
