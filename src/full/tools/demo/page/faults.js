// What is broken, now and in the past, and what that leaves of the cluster.
//
// A set of *faults* is `{ stopped, cuts }`: the ports of the nodes that are down or paused, and the cut
// links as pairs of ports. Each fault event has these fields too, as they were after it (see faults.rs).

const INJECTION_KINDS = ["kill", "exit", "pause", "cut"];
const REPAIR_KINDS = ["restart", "resume", "heal"];

const NO_FAULTS = { stopped: [], cuts: [] };

function currentFaults() {
  return { stopped: cluster.nodes.filter(isDownOrPaused).map(node => node.port), cuts: cluster.cuts };
}

function hasFaults() {
  const { stopped, cuts } = currentFaults();
  return stopped.length > 0 || cuts.length > 0;
}

/** Returns the events at which a fault began or ended, oldest first. */
function faultEvents() {
  return events.filter(event => INJECTION_KINDS.includes(event.kind) || REPAIR_KINDS.includes(event.kind));
}

function isCut(port, otherPort, faults = currentFaults()) {
  return faults.cuts.some(cut => cut.includes(port) && cut.includes(otherPort));
}

function isCutOff(port, faults = currentFaults()) {
  return otherNodes(port).every(other => isCut(port, other.port, faults));
}

function canTalk(port, otherPort, faults = currentFaults()) {
  const areRunning = !faults.stopped.includes(port) && !faults.stopped.includes(otherPort);
  return areRunning && !isCut(port, otherPort, faults);
}

/** Whether a node can reach a majority. Of three nodes, that is itself and one other. */
function reachesMajority(port, faults = currentFaults()) {
  return otherNodes(port).some(other => canTalk(port, other.port, faults));
}

function hasMajority(faults = currentFaults()) {
  return cluster.nodes.some(node => reachesMajority(node.port, faults));
}

/** Returns the periods without a majority, each as the events `{ start, end }`. The last may have no end. */
function findOutages() {
  const outages = [];
  for (const event of faultEvents()) {
    const isInOutage = outages.length > 0 && outages.at(-1).end === undefined;
    if (isInOutage && hasMajority(event)) {
      outages.at(-1).end = event;
    } else if (!isInOutage && !hasMajority(event)) {
      outages.push({ start: event, end: undefined });
    }
  }
  return outages;
}

/** Describes the current faults: "8080 and 8081 are down; 8082 is cut off". */
function describeFaults() {
  const portsByState = new Map();
  for (const node of cluster.nodes) {
    const state = describeFaultsOf(node);
    if (state !== "") {
      portsByState.set(state, [...portsByState.get(state) ?? [], node.port]);
    }
  }

  const clauses = [];
  for (const [state, ports] of portsByState) {
    clauses.push(`${formatList(ports)} ${ports.length === 1 ? "is" : "are"} ${state}`);
  }
  for (const cut of cluster.cuts) {
    if (!cut.some(port => isCutOff(port))) {
      clauses.push(`the link between ${formatList(cut)} is cut`);
    }
  }
  return capitalize(clauses.join("; "));
}

/** Describes what is wrong with one node, as in "down and cut off", or returns "". */
function describeFaultsOf(node) {
  const states = [];
  if (isDownOrPaused(node)) {
    states.push(isDown(node) ? "down" : "paused");
  }
  if (isCutOff(node.port)) {
    states.push("cut off");
  }
  return formatList(states);
}

/** Describes a fault event as a clause: "you killed 8080". */
function describeFaultEvent(event) {
  const { kind, port, peer_port: peerPort } = event;
  const link = `the link between ${port} and ${peerPort}`;
  const cutOffPort = kind === "cut" ? [port, peerPort].find(end => isCutOff(end, event)) : undefined;

  const clauses = {
    kill: `you killed ${port}`,
    exit: `${port} stopped`,
    pause: `you paused ${port}`,
    cut: cutOffPort === undefined ? `you cut ${link}` : `you cut off ${cutOffPort}`,
    restart: `you restarted ${port}`,
    resume: `you resumed ${port}`,
    heal: `you healed ${link}`,
  };
  return clauses[kind];
}

/** Returns the label of the button that calls `repairEverything`. */
function describeRepair() {
  const { stopped, cuts } = currentFaults();
  if (stopped.length === 0) {
    return cuts.length === 1 ? "Heal the link" : "Heal the links";
  }
  if (stopped.length === 1 && cuts.length === 0) {
    return `${isDown(nodeAt(stopped[0])) ? "Restart" : "Resume"} ${stopped[0]}`;
  }
  return "Repair everything";
}

function repairEverything() {
  const requests = [];
  for (const node of cluster.nodes.filter(isDownOrPaused)) {
    requests.push(actOnNode(node.port, isDown(node) ? "restart" : "resume"));
  }
  for (const [port, otherPort] of cluster.cuts) {
    requests.push(actOnLink(port, otherPort, "heal"));
  }
  return Promise.all(requests);
}
