// The links between nodes: their state, and cutting and healing them (fault injection).
//
// In the server, a link has a direction: A has a link to B, and B has another one to A. The page
// combines the two into one, which it draws as one line and cuts or heals at both ends.
//
// A cut is silent, so a node may go on reporting the link as live until it times out. The node lists
// such links separately, in `cut_peers`.

/** The states that a node reports for a link, from worst to best. */
const LINK_STATES = ["partitioned", "refused", "connecting", "syncing", "live"];

/** The page's last request to change each end of a link, as a promise. */
const lastLinkChanges = new Map();

/** Returns the state of a node's link to one of its `status.peers`, without the reason for a refusal. */
function linkState(status, peer) {
  return status.cut_peers.includes(peer.id) ? "partitioned" : peer.state.split(":")[0];
}

/** Returns what `from` reports about its link to `to`, or `undefined` if that is not known. */
function peerStatus(from, to) {
  if (isUnreachable(from)) {
    return undefined;
  }

  const peer = from.status.peers.find(candidate => candidate.id === idOf(to));
  return peer && { ...peer, state: linkState(from.status, peer) };
}

/** Combines both ends' reports on the link between two nodes, using the worse of each value. */
function linkBetween(a, b) {
  const reports = [peerStatus(a, b), peerStatus(b, a)].filter(report => report !== undefined);
  const reportedStates = reports.map(report => report.state);

  return {
    state: LINK_STATES.find(state => reportedStates.includes(state)) ?? "unknown",
    queuedKeys: Math.max(0, ...reports.map(report => report.queued_keys)),
  };
}

/** Returns the links of `node` to all other nodes, each as its two ends `{ a, b }`. */
function linksOf(node) {
  const others = nodes.filter(other => other !== node);
  return others.map(other => ({ a: node, b: other }));
}

/** Only the links in the diagram count. A node may also report a cut to a member that has left unnoticed. */
function isAnyLinkCut() {
  return listEdges().some(isEdgeCut);
}

/** Whether all links of `node` are cut. */
function isIsolated(node) {
  return linksOf(node).every(({ a, b }) => linkBetween(a, b).state === "partitioned");
}

/** Whether a link that carries writes between two nodes is down. In Raft mode, they come from the leader. */
function areSeparated(a, b) {
  const source = findLeader() ?? a;
  return [a, b].some(end => end !== source && linkBetween(source, end).state !== "live");
}

function areAllLinksLive() {
  return nodes.flatMap(linksOf).every(({ a, b }) => linkBetween(a, b).state === "live");
}

/**
 * Applies `action`, which is "cut" or "heal", to both ends of each link. If some ends fail, the others
 * are still changed, and the first failure is thrown. Success is an empty message for `showOutcome`.
 */
async function setLinks(links, action) {
  const requests = [];
  for (const { a, b } of links) {
    requests.push(enqueueLinkChange(a, b, action));
    requests.push(enqueueLinkChange(b, a, action));
  }

  const outcomes = await Promise.allSettled(requests);
  pollAllNodesNow();

  const failure = outcomes.find(outcome => outcome.status === "rejected");
  if (failure) {
    throw failure.reason;
  }
  return "";
}

/** Waits for the previous change to this end. If a heal overtook a slow cut, the link would stay cut. */
function enqueueLinkChange(from, to, action) {
  const end = `${idOf(from)} ${idOf(to)}`;
  const previous = lastLinkChanges.get(end);
  const request = Promise.allSettled([previous]).then(() => setLinkEnd(from, to, action));
  lastLinkChanges.set(end, request);
  return request;
}

async function setLinkEnd(from, to, action) {
  // The route "cut" would close the connections, which a real network failure does not do.
  const route = action === "cut" ? "silence" : "heal";

  try {
    await fetchFromNode(from, `/links/${idOf(to)}/${route}`, { method: "POST" });
  } catch (error) {
    throw new Error(`${nameOf(from)}: ${error.message}`);
  }
}

/** A click clears the last error. A late success does not, because the error may be another link's. */
async function setLinksAndReport(links, action) {
  showOutcome(byId("link-message"), "");
  try {
    await setLinks(links, action);
  } catch (error) {
    showOutcome(byId("link-message"), error);
  }
}

/** Heals the links of `edges` (topology.js). */
function healEdges(edges) {
  if (edges.length > 0) {
    setLinksAndReport(edges.map(({ from, to }) => ({ a: from, b: to })), "heal");
  }
}
