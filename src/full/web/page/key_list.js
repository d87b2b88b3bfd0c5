// The list of keys, with its prefix filter and its pages.
//
// A node lists its keys in no useful order, so the page fetches up to a limit and sorts them itself.
// The requests pass `?stale`, which lets a node reply from its own data even without a Raft leader.

const KEYS_PER_REQUEST = 1000;
const KEYS_PER_PAGE = 100;

/** No further request is sent once this many keys have been fetched. */
const KEYS_FETCHED_MAX = 5000;

/** A longer list takes several requests, so it is reloaded less often. */
const SHORT_LIST_KEYS_MAX = 1000;
const LONG_LIST_INTERVAL_MS = 10_000;

const keyList = {
  // The sorted keys, as returned by `parseKey`: the selected node's, and those that listings.js adds.
  keys: [],
  // The node and the prefix of the last reload that has succeeded.
  node: null,
  prefix: null,
  // Whether that node has listed all its keys that match the prefix.
  isComplete: true,
  // The index in `keys` at which the visible page starts.
  pageStart: 0,
  // Whether to go to the row of `selectedKey` as soon as it has one.
  seeksSelectedKey: false,
  // Counts the reloads, so that a reload can tell that a newer one has started.
  generation: 0,
  // When the last reload started, by `performance.now()`, and whether it has failed.
  requestedAt: 0,
  isOutdated: false,
};

/**
 * Parses a percent-encoded key. A key can be any bytes, so only `encoded` identifies it exactly.
 * `label` is for display, and `isPlainText` says that the label is the key itself, without escapes.
 * A label with escapes can be pasted at the prompt, in double quotes.
 */
function parseKey(encoded) {
  let text;
  try {
    text = decodeURIComponent(encoded);
  } catch {
    // The key is not valid UTF-8.
    return { encoded, label: escapeInvisible(binaryKeyLabel(encoded)), isPlainText: false };
  }

  const label = escapeKey(text);
  return { encoded, label, isPlainText: label === text };
}

/** A key has several encodings: a node writes "(" as "%28", and the browser does not. */
function isSameKey(a, b) {
  return decodeBytes(a.encoded) === decodeBytes(b.encoded);
}

/** Returns a string with one character for each byte of a percent-encoded key. */
function decodeBytes(encoded) {
  return encoded.replace(/%([0-9a-f]{2})/gi, (_match, hex) => String.fromCharCode(Number.parseInt(hex, 16)));
}

/** The reverse of `decodeBytes`. */
function encodeBytes(bytes) {
  return bytes.replace(/[^\w.~-]/g, char => `%${formatHexByte(char.charCodeAt(0)).toUpperCase()}`);
}

/** Decodes a key byte by byte, and escapes every byte that is not printable ASCII. */
function binaryKeyLabel(encoded) {
  return encoded.replace(/%(..)/g, (_match, hex) => {
    const byte = Number.parseInt(hex, 16);
    const char = String.fromCharCode(byte);
    const isPrintable = byte >= 0x20 && byte <= 0x7e;
    return isPrintable ? escapeForQuotes(char) : escapeByte(byte);
  });
}

/**
 * Fetches and shows the keys of the selected node, or of the local one if that is unreachable or has left.
 * If a request fails, the old list stays, and says so. Either way, a round then reads the copies.
 */
async function reloadKeyList() {
  keyList.generation += 1;
  const generation = keyList.generation;
  const node = reachableNodes().includes(selectedNode()) ? selectedNode() : localNode;
  const prefix = byId("prefix").value;
  keyList.requestedAt = performance.now();

  // As with `SCAN`, the cursor starts at 0 and is 0 again after the last key.
  const paths = [];
  let cursor = 0;
  do {
    const query = new URLSearchParams({ prefix, cursor, count: KEYS_PER_REQUEST });
    const reply = await fetchJson(node, `/keys?stale&${query}`).catch(() => null);
    if (generation !== keyList.generation) {
      return;
    }
    if (reply === null) {
      keyList.isOutdated = true;
      renderKeyList();
      refreshCopies();
      return;
    }

    paths.push(...reply.paths);
    cursor = reply.cursor;
  } while (cursor !== 0 && paths.length < KEYS_FETCHED_MAX);

  if (prefix !== keyList.prefix) {
    listings.clear();
  }
  Object.assign(keyList, { node, prefix, isComplete: cursor === 0, isOutdated: false });
  setListing(node, paths);
  mergeListings();
  renderKeyList();
  refreshCopies();
}

function isListShort() {
  const paths = listings.get(keyList.node) ?? [];
  return paths.length <= SHORT_LIST_KEYS_MAX;
}

/** Refreshes the table periodically for as long as the page is open. */
async function pollKeyList() {
  areListingsDue = true;

  const isDue = performance.now() - keyList.requestedAt >= LONG_LIST_INTERVAL_MS;
  if (isListShort() || isDue) {
    await reloadKeyList();
  } else {
    await refreshCopies();
  }
  setTimeout(pollKeyList, POLL_INTERVAL_MS);
}

function renderKeyList() {
  const { keys } = keyList;

  let soughtIndex = -1;
  if (keyList.seeksSelectedKey && selectedKey !== null) {
    soughtIndex = keys.findIndex(isCurrentKey);
  }
  if (soughtIndex >= 0) {
    keyList.pageStart = soughtIndex - (soughtIndex % KEYS_PER_PAGE);
    keyList.seeksSelectedKey = false;
  }

  // The list may have shrunk since the user chose a page.
  const lastPageStart = Math.floor((keys.length - 1) / KEYS_PER_PAGE) * KEYS_PER_PAGE;
  const start = Math.max(0, Math.min(keyList.pageStart, lastPageStart));
  const end = Math.min(start + KEYS_PER_PAGE, keys.length);
  keyList.pageStart = start;

  const focused = document.activeElement;
  const focusedRow = [...byId("keys").children].indexOf(focused.closest("tr"));

  renderKeyTable(keys.slice(start, end));
  if (soughtIndex >= 0) {
    scrollToRow(soughtIndex - start);
  }
  renderHeadline();
  setText(byId("key-range"), describeKeyRange(start, end) + describeListCaveat());

  const fitsOnOnePage = keys.length <= KEYS_PER_PAGE;
  byId("previous-page").hidden = fitsOnOnePage;
  byId("previous-page").disabled = start === 0;
  byId("next-page").hidden = fitsOnOnePage;
  byId("next-page").disabled = end === keys.length;

  const isUnusable = focused.matches(":is(#previous-page, #next-page):disabled");
  if (!focused.isConnected || isUnusable) {
    focusKeyNear(focusedRow);
  }
}

/** Keeps the keyboard focus in the list when the button that had it is gone. */
function focusKeyNear(row) {
  const buttons = byId("keys").querySelectorAll("button");
  const nearest = buttons[Math.max(0, Math.min(row, buttons.length - 1))];
  (nearest ?? byId("keys")).focus({ preventScroll: true });
}

function describeKeyRange(start, end) {
  const keyCount = keyList.keys.length;
  if (keyCount === 0) {
    return "no keys";
  }

  let total = formatCount(keyCount, "key");
  if (!keyList.isComplete) {
    total = `a sample of ${total}; filter by prefix for more`;
  }

  if (keyCount <= KEYS_PER_PAGE) {
    return total;
  }
  return `${formatNumber(start + 1)}–${formatNumber(end)} of ${total}`;
}

function describeListCaveat() {
  if (keyList.isOutdated) {
    return " (could not be refreshed)";
  }
  return keyList.isComplete && hasUnlistedPeer() ? " (other nodes may have more)" : "";
}

/** Moves forward by `pages`, or back if it is negative. */
function changePage(pages) {
  keyList.pageStart += pages * KEYS_PER_PAGE;
  stopSeeking();
  byId("keys").scrollTop = 0;
  renderKeyList();
  readMissingCopies();
}

function stopSeeking() {
  keyList.seeksSelectedKey = false;
}

function initKeyList() {
  byId("keys").addEventListener("scroll", readMissingCopies);

  // The open key may get a row at any time. That must not turn the page once the user browses elsewhere.
  for (const type of ["wheel", "pointerdown", "keydown"]) {
    byId("keys").addEventListener(type, stopSeeking, { passive: true });
  }

  byId("previous-page").addEventListener("click", () => changePage(-1));
  byId("next-page").addEventListener("click", () => changePage(1));
  byId("prefix").addEventListener("input", () => {
    keyList.pageStart = 0;
    stopSeeking();
    byId("keys").scrollTop = 0;
    reloadKeyList();
  });
}
