// The health of the cluster at a glance: the line in the header, and the alerts above the table.

/** A peer is lagging if a change has waited longer than this for its acknowledgement. */
const LAG_WARNING_MS = 5000;

/** Two clocks disagree if they differ by more than this. */
const CLOCK_SKEW_WARNING_MS = 1000;

function renderSummary() {
  const health = clusterHealth();
  setText(byId("state"), health.label);
  byId("state").className = `pill ${health.severity}`;

  setText(byId("summary"), describeCluster());
  setText(byId("address"), addressOf(localNode));
  setText(byId("mode"), isRaftMode() ? "Raft mode" : "eventual mode");
  document.title = `kvstore ${addressOf(localNode)}`;

  const demoPort = localNode.status?.demo_port;
  byId("demo-link").hidden = !demoPort;
  // The demo's page listens on localhost, whichever address its nodes use.
  byId("demo-link").href = "http://" + `localhost:${demoPort}/`;

  renderAlerts();
}

/** Returns the label and CSS class for the cluster's most serious problem, or for "ready". */
function clusterHealth() {
  if (localNode.needsLogin) {
    return { label: "logged out", severity: "bad" };
  }
  if (localNode.error) {
    return { label: "unreachable", severity: "bad" };
  }

  const unreachableCount = nodes.filter(isUnreachable).length;
  if (unreachableCount > 0) {
    return { label: `${unreachableCount} unreachable`, severity: "bad" };
  }

  const notReadyCount = nodes.filter(node => !isReady(node.status)).length;
  if (notReadyCount > 0) {
    const label = nodes.length > 1 ? `${notReadyCount} not ready` : "not ready";
    return { label, severity: "bad" };
  }

  if (isAnyLinkCut()) {
    return { label: "links cut", severity: "warn" };
  }
  if (nodes.some(node => laggingPeers(node).length > 0)) {
    return { label: "lagging", severity: "warn" };
  }
  return { label: "ready", severity: "good" };
}

/**
 * Returns the peers that are slow to acknowledge the changes of a reachable node. A seed that has never
 * replied (`met` is false) does not count: it lacks every change, but may just not be started yet. Nor does
 * a peer behind a cut link, which no change can reach.
 */
function laggingPeers({ status }) {
  const peers = status.peers.filter(peer => peer.met !== false && linkState(status, peer) !== "partitioned");
  return peers.filter(peer => peer.lag_ms > LAG_WARNING_MS);
}

function describeCluster() {
  if (localNode.error && localNode.lastPolledAt !== null) {
    const ageSeconds = (performance.now() - localNode.lastPolledAt) / 1000;
    return `This data is ${formatDuration(ageSeconds)} old.`;
  }
  if (isRaftMode()) {
    return nodes.length === 1 ? describeLeader() : `${describeReachability()} ${describeLeader()}`;
  }

  const areAllWritable = nodes.every(isShownAsWritable);
  if (nodes.length === 1) {
    return areAllWritable ? "One node, which accepts all writes." : "One node.";
  }
  return areAllWritable ? `${describeReachability()} Every node accepts writes.` : describeReachability();
}

/** This page reaches a node even across a cut link, so that alone does not make the node reachable. */
function describeReachability() {
  const cutOffNames = nodes.filter(isIsolated).map(nameOf);
  if (cutOffNames.length > 0) {
    return `${formatList(cutOffNames)} ${cutOffNames.length === 1 ? "is" : "are"} cut off.`;
  }
  if (isAnyLinkCut()) {
    return "Some nodes cannot reach each other.";
  }

  const reachableCount = reachableNodes().length;
  return `${reachableCount} of ${nodes.length} nodes ${reachableCount === 1 ? "is" : "are"} reachable.`;
}

function describeLeader() {
  const leader = findLeader();
  if (leader && nodes.length > 1 && isIsolated(leader)) {
    return `${nameOf(leader)} still believes that it is the leader.`;
  }
  return leader ? `${nameOf(leader)} is the leader.` : "There is no leader.";
}

/** Alerts are keyed by their text, so a screen reader announces each one only when it appears. */
function renderAlerts() {
  // Cut links make nodes lag or become not ready. The diagram already shows that cause.
  const isPartitioned = isAnyLinkCut();

  const alerts = [];
  if (localNode.error) {
    alerts.push(localNodeAlert());
  }
  if (!isPartitioned) {
    alerts.push(...reachableNodes().flatMap(readinessAlerts));
  }
  alerts.push(...nodes.filter(hasSkewedClock).map(clockSkewAlert));
  if (!isPartitioned) {
    alerts.push(...reachableNodes().flatMap(lagAlerts));
  }

  syncChildren(byId("alerts"), alerts, { keyOf: alert => alert.text, create: createAlert });
}

function createAlert(parent, { text, severity, linkedAddresses = [] }) {
  const element = appendElement(parent, "div", { class: severity }, text);
  for (const address of linkedAddresses) {
    appendElement(element, "a", { href: "http://" + address }, ` ${address}`);
  }
  return element;
}

/** Without the local node this page cannot reach any node, so the alert links to the others' pages. */
function localNodeAlert() {
  if (localNode.needsLogin) {
    const text = "The node is running, but asks for a password. Reload this page to log in again.";
    return { text, severity: "bad" };
  }

  const linkedAddresses = [...remoteNodes.values()].map(addressOf);

  let text = `The node that served this page is unreachable (${localNode.error}).`;
  if (linkedAddresses.length > 0) {
    text += " Open the page on another node:";
  }
  return { text, severity: "bad", linkedAddresses };
}

function readinessAlerts(node) {
  return node.status.not_ready.map(reason => {
    let text = `${nameOf(node)} is not ready: ${reason}`;

    // Neither this page nor a shell understands PEERS or PEER FORGET. The advice for a lost
    // majority names the latter only to say that it cannot help.
    if (/\bPEERS?\b(?! FORGET cannot)/.test(text)) {
      text += `. To type a command, open the node's prompt in a terminal: ${clientCommand(node)}`;
    }
    return { text, severity: "bad" };
  });
}

function lagAlerts(node) {
  return laggingPeers(node).map(peer => ({
    text: `${peer.address} lags more than ${LAG_WARNING_MS / 1000} s behind ${nameOf(node)}`,
    severity: "warn",
  }));
}

function clockSkewAlert(node) {
  return {
    text: `The clock of ${nameOf(node)} differs from the other nodes' clocks; synchronize them with NTP`,
    severity: "warn",
  };
}

/**
 * Whether most of the nodes that report on `node` disagree with its clock. With only two nodes there
 * is no telling which clock is wrong, and this is true of both.
 */
function hasSkewedClock(node) {
  const reports = nodes.map(other => peerStatus(other, node)).filter(report => report !== undefined);
  const disagreeing = reports.filter(report => Math.abs(report.clock_ahead_ms) > CLOCK_SKEW_WARNING_MS);
  return disagreeing.length > reports.length / 2;
}
