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
  // The sorted keys, as returned by `parseKey`.
  keys: [],
  // Whether `keys` has all the keys that match the prefix.
  isComplete: true,
  // The index in `keys` at which the visible page starts.
  pageStart: 0,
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

/** Fetches the selected node's keys and shows them. If a request fails, the old list stays, and says so. */
async function reloadKeyList() {
  keyList.generation += 1;
  const generation = keyList.generation;
  const node = selectedNode();
  const prefix = byId("prefix").value;
  keyList.requestedAt = performance.now();

  // As with `SCAN`, the cursor starts at 0 and is 0 again after the last key.
  const keys = [];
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
      return;
    }

    for (const path of reply.paths) {
      keys.push(parseKey(path.slice("/keys/".length)));
    }
    cursor = reply.cursor;
  } while (cursor !== 0 && keys.length < KEYS_FETCHED_MAX);

  // Two keys can have the same label: a line feed, and a backslash followed by "n".
  keys.sort((a, b) => compareStrings(a.label, b.label) || compareStrings(a.encoded, b.encoded));
  keyList.keys = keys;
  keyList.isComplete = cursor === 0;
  keyList.isOutdated = false;
  renderKeyList();
}

/** Compares by code units, so that the order does not depend on the browser's language. */
function compareStrings(a, b) {
  if (a === b) {
    return 0;
  }
  return a < b ? -1 : 1;
}

/** Reloads the list periodically for as long as the page is open. */
async function pollKeyList() {
  const isShort = keyList.keys.length <= SHORT_LIST_KEYS_MAX;
  const isDue = performance.now() - keyList.requestedAt >= LONG_LIST_INTERVAL_MS;
  if (isShort || isDue) {
    await reloadKeyList();
  }
  setTimeout(pollKeyList, POLL_INTERVAL_MS);
}

function renderKeyList() {
  const { keys } = keyList;

  // The list may have shrunk since the user chose a page.
  const lastPageStart = Math.floor((keys.length - 1) / KEYS_PER_PAGE) * KEYS_PER_PAGE;
  const start = Math.max(0, Math.min(keyList.pageStart, lastPageStart));
  const end = Math.min(start + KEYS_PER_PAGE, keys.length);
  keyList.pageStart = start;

  const focused = document.activeElement;
  const focusedRow = [...byId("keys").children].indexOf(focused.parentElement);

  syncChildren(byId("keys"), keys.slice(start, end), {
    keyOf: key => key.encoded,
    create: createKeyItem,
    update: updateKeyItem,
  });
  const warning = keyList.isOutdated ? " (could not be refreshed)" : "";
  setText(byId("key-range"), describeKeyRange(start, end) + warning);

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

function createKeyItem(parent, key) {
  const item = appendElement(parent, "li");
  const button = appendElement(item, "button", { type: "button" }, key.label);
  button.classList.toggle("escaped", !key.isPlainText);
  button.addEventListener("click", () => selectKey(key));
  return item;
}

function updateKeyItem(item, key) {
  item.firstChild.setAttribute("aria-current", key.encoded === selectedKey?.encoded);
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

/** Moves forward by `pages`, or back if it is negative. */
function changePage(pages) {
  keyList.pageStart += pages * KEYS_PER_PAGE;
  renderKeyList();
  byId("keys").scrollTop = 0;
}

function initKeyList() {
  byId("previous-page").addEventListener("click", () => changePage(-1));
  byId("next-page").addEventListener("click", () => changePage(1));
  byId("prefix").addEventListener("input", () => {
    keyList.pageStart = 0;
    reloadKeyList();
  });
}
