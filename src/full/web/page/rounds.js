// Reads every node's copy of the keys in view, for copies.js to compare.
//
// A *round* sends one request to each reachable node: `/previews?key=colour&key=name`. The reply has the
// node's record of each key (see inspector.js), with only the first bytes of its value. So the cost of a
// round depends neither on the number of keys in the store nor on the size of their values.
//
// A round follows each poll of the key list, and another starts whenever a key comes into view.

// @ts-check

/** A longer key gets no previews, so that a round's URL stays below the 8 KiB that proxies allow. */
const PREVIEWED_KEY_CHARS_MAX = 500;

/**
 * A round is compared with one that ended at least this long before, so that writes had time to spread.
 * The round just before will not do: while the user scrolls, it is only milliseconds old.
 */
const ROUND_GAP_MS = 700;

/** The last few rounds, oldest first. Each has its `comparisons` in a map, by the bytes of their keys. */
let rounds = [];

/** As with `pollNode`, at most one round is in flight, and another follows if it was asked for meanwhile. */
let isReadingRound = false;
let needsAnotherRound = false;

/** The percent-encoded keys of the round that started last, which may still be in flight. */
let requestedKeys = [];

/** Returns what the last round found out about a key, or `NO_COMPARISON` if it did not read that key. */
function comparisonOf(encodedKey) {
  return comparisonIn(rounds.at(-1), encodedKey);
}

function comparisonIn(round, encodedKey) {
  return round?.comparisons.get(decodeBytes(encodedKey)) ?? NO_COMPARISON;
}

/** Reads a round, unless the tab is hidden. */
async function refreshCopies() {
  needsAnotherRound = true;
  while (needsAnotherRound && !isReadingRound && !document.hidden) {
    needsAnotherRound = false;
    isReadingRound = true;
    try {
      await readRound();
    } finally {
      isReadingRound = false;
    }
  }
}

/** Starts a round at once if a key has come into view. */
function readMissingCopies() {
  if (keysToPreview().some(key => !requestedKeys.includes(key))) {
    refreshCopies();
  }
}

/** Returns the keys in view and the current key, percent-encoded. */
function keysToPreview() {
  const keys = new Set([...keysInView(), inspectedKey()]);
  return [...keys].filter(key => key !== null && canPreview(key));
}

function canPreview(encodedKey) {
  return encodedKey.length <= PREVIEWED_KEY_CHARS_MAX;
}

async function readRound() {
  const earlierRound = rounds.findLast(round => performance.now() - round.endedAt >= ROUND_GAP_MS);
  const { prefix, keys: listedKeys } = keyList;
  const listingPeers = takeTurnToList();
  const keys = keysToPreview();
  requestedKeys = keys;

  const requests = reachableNodes().map(node => {
    return fetchPreviews(node, keys, listingPeers.includes(node) ? prefix : null);
  });
  const replies = (await Promise.all(requests)).filter(reply => reply !== null);

  const comparisons = new Map();
  for (const [index, key] of keys.entries()) {
    const earlier = comparisonIn(earlierRound, key);
    const copies = replies.map(reply => createCopy(reply.node, reply.records[index], reply.now_ms, earlier));
    const isNew = earlierRound?.prefix === prefix && !wasListedIn(earlierRound, key);
    comparisons.set(decodeBytes(key), { ...compareCopies(copies, earlier), isNew });
  }

  // No later round will be compared with one that is older than `earlierRound`.
  rounds = rounds.filter(round => round.endedAt >= (earlierRound?.endedAt ?? 0));
  rounds.push({ comparisons, prefix, listedKeys, endedAt: performance.now() });

  addPeerListings(prefix, replies.filter(reply => listingPeers.includes(reply.node)));
  scheduleRender();
}

function wasListedIn(round, encodedKey) {
  return round.listedKeys.some(key => key.encoded === encodedKey);
}

/**
 * Returns the node's reply, or null if there is none. Unless `prefix` is null, the reply also has the
 * `paths` of the node's keys with that prefix.
 */
async function fetchPreviews(node, keys, prefix) {
  const parameters = keys.map(key => `key=${key}`);
  if (prefix !== null) {
    parameters.push(new URLSearchParams({ prefix }));
  }

  try {
    const reply = await fetchJson(node, `/previews?${parameters.join("&")}`);
    for (const [index, key] of keys.entries()) {
      rememberRecord(node, key, reply.records[index]);
    }
    return { ...reply, node };
  } catch {
    return null;
  }
}
