// Finds the keys that exist only on the other side of a partition.
//
// The key list comes from one node, A. While A's links work, its peers have the same keys, so asking them
// too would only multiply the traffic. But if the link to B is down, a key that a client writes to B would
// never get a row. So B adds a *listing* of its keys to its reply in a round (see rounds.js), and the key
// list is the union of all listings.

// @ts-check

/** The paths of the keys that each node has listed, or null if it could not. The oldest listing is first. */
const listings = new Map();

/** Whether the next round asks peers for listings. The extra rounds that scrolling causes do not. */
let areListingsDue = false;

/** Returns the nodes that may have keys which the source of the key list lacks. */
function separatedPeers() {
  if (keyList.node === null) {
    return [];
  }
  return reachableNodes().filter(node => areSeparated(keyList.node, node));
}

function listablePeers() {
  const peers = separatedPeers();
  return peers.filter(peer => peer !== keyList.node && peer.status.db_keys <= SHORT_LIST_KEYS_MAX);
}

function hasUnlistedPeer() {
  return separatedPeers().some(peer => !listings.get(peer));
}

/**
 * Returns the peers that list their keys in the round that is starting. They take turns, so that together
 * they send no more than one short list.
 */
function takeTurnToList() {
  if (!areListingsDue) {
    return [];
  }
  areListingsDue = false;

  // A peer without a listing has the index -1, so it comes first.
  const oldestFirst = [...listings.keys()];
  const peers = listablePeers().sort((a, b) => oldestFirst.indexOf(a) - oldestFirst.indexOf(b));

  const chosen = [];
  let keyCount = 0;
  for (const peer of peers) {
    keyCount += peer.status.db_keys;
    if (keyCount > SHORT_LIST_KEYS_MAX) {
      break;
    }
    chosen.push(peer);
  }
  return chosen;
}

/** Adds the listings in a round's replies, unless the user has changed the prefix meanwhile. */
function addPeerListings(prefix, replies) {
  if (replies.length === 0 || prefix !== keyList.prefix) {
    return;
  }

  for (const { node, paths } of replies) {
    setListing(node, paths);
  }
  mergeListings();
}

function setListing(node, paths) {
  // A map keeps the order of insertion, so this makes the listing the newest.
  listings.delete(node);
  listings.set(node, paths);
}

/** Rebuilds `keyList.keys`. It drops the listings that will not be renewed, or their keys would stay. */
function mergeListings() {
  const sources = [keyList.node, ...listablePeers()];
  for (const node of listings.keys()) {
    if (!sources.includes(node)) {
      listings.delete(node);
    }
  }

  const paths = new Set([...listings.values()].flatMap(listing => listing ?? []));

  // An experiment asks the user to watch its key's row, which a sample of the keys may lack.
  const hasExperimentWritten = activeExperiment?.versions.size > 0;
  if (hasExperimentWritten && !keyList.isComplete && activeExperiment.key.startsWith(keyList.prefix)) {
    paths.add(`/keys/${activeExperiment.key}`);
  }

  const keys = Array.from(paths, path => parseKey(path.slice("/keys/".length)));

  // Two keys can have the same label: a line feed, and a backslash followed by "n".
  keys.sort((a, b) => compareStrings(a.label, b.label) || compareStrings(a.encoded, b.encoded));
  keyList.keys = keys;
}

/** Compares by code units, so that the order does not depend on the browser's language. */
function compareStrings(a, b) {
  if (a === b) {
    return 0;
  }
  return a < b ? -1 : 1;
}
