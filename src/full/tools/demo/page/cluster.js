// The page's model of the cluster, and its requests to the supervisor.
//
// A node is `{ port, address, process, pid, report, raft, record }`. `process` is what the supervisor knows:
// "starting", "running", "paused", "killed" or "stopped". `report`, `raft` and the counter's `record` are
// what the node itself said last, so they are out of date unless it is running.

const POLL_TIMEOUT_MS = 6000;

/** The slowest action is a single write, which waits for the earlier ones to time out, and then may too. */
const ACTION_TIMEOUT_MS = 20_000;

/** A running node whose last report is older than this is shown as not responding. */
const REPORT_AGE_MAX_MS = 2500;

/** The page keeps as many events as the supervisor does. */
const EVENTS_MAX = 2000;

/**
 * A proxy may serve the page under a prefix, such as `/proxy/9080/`. A relative URL would keep that too,
 * but also a password in the page's URL, which `fetch` rejects.
 */
const BASE_URL = location.origin + location.pathname.replace(/\/[^/]*$/, "");

/** The latest response to `/state.json`. */
let cluster = null;

/** The recorded events of all nodes and the user's actions, sorted by time. Each has its `port`. */
let events = [];

/** The supervisor's number for the last event that has arrived. */
let lastEventNumber = 0;

/** For each fault and each single write, the `cluster` that the page had seen last, if there was one. */
const clusterBeforeEvent = new WeakMap();

/** The changes that the page has requested and `cluster` may not show yet, each as `{ hasEnded }`. */
let unseenChanges = [];

async function sendRequest(path, method) {
  const signal = AbortSignal.timeout(method === "GET" ? POLL_TIMEOUT_MS : ACTION_TIMEOUT_MS);
  const response = await fetch(BASE_URL + path, { method, signal });
  if (!response.ok) {
    throw new Error((await response.text()).trim());
  }
  return response;
}

async function pollCluster() {
  // A change that ends during this poll may be missing from its response.
  const endedChanges = unseenChanges.filter(change => change.hasEnded);

  // The clients rest for as long as the polls say that a replay is open.
  const replaying = replay === null ? "" : "&replaying";
  const query = `after=${lastEventNumber}&lab_start=${labRun?.firstAttempt ?? 0}${replaying}`;
  const response = await sendRequest(`/state.json?${query}`, "GET");
  const state = await response.json();

  // Nothing that the page remembers applies to a new demo on the same port.
  if (cluster !== null && state.demo_id !== cluster.demo_id) {
    location.reload();
    return;
  }

  for (const { number, port, event } of state.events) {
    events.push({ ...event, port });
    lastEventNumber = number;
    if (INJECTION_KINDS.includes(event.kind) || event.kind === "request") {
      clusterBeforeEvent.set(events.at(-1), cluster);
    }
  }
  cluster = state;
  unseenChanges = unseenChanges.filter(change => !endedChanges.includes(change));
  events = events.sort((a, b) => a.at_us - b.at_us).slice(-EVENTS_MAX);
}

/** Sends one of the user's actions to the supervisor. If it fails, shows the error and returns false. */
async function act(path) {
  // If a success cleared the alert, a late one would hide the failure of another action.
  setText(byId("alert"), "");

  try {
    await sendRequest(path, "POST");
    return true;
  } catch (error) {
    setText(byId("alert"), `That did not work: ${error.message}`);
    return false;
  }
}

/** Like `act`, for an action whose effect lasts, and which the next lab may have to undo. */
async function changeCluster(path) {
  const change = { hasEnded: false };
  unseenChanges.push(change);

  const hasSucceeded = await act(path);
  change.hasEnded = true;
  return hasSucceeded;
}

/** Injects or repairs a fault. Its effect is in the present, so that is what the page shows. */
function changeFaults(path) {
  returnToPresent();
  scrollToResult();
  return changeCluster(path);
}

/** `action` is "kill", "restart", "pause" or "resume". */
function actOnNode(port, action) {
  return changeFaults(`/nodes/${port}/${action}`);
}

/** `action` is "cut" or "heal". */
function actOnLink(port, otherPort, action) {
  return changeFaults(`/links/${port}/${otherPort}/${action}`);
}

async function actOnAllLinks(port, action) {
  const results = await Promise.all(otherNodes(port).map(other => actOnLink(port, other.port, action)));
  return results.every(hasSucceeded => hasSucceeded);
}

/** `action` is "pause" or "resume". */
function actOnClients(action) {
  return changeCluster(`/clients/${action}`);
}

/** Returns the id that the clients' next request will get. */
function nextAttemptId() {
  return (cluster.counter.recent.at(-1)?.id ?? -1) + 1;
}

function isRaftMode() {
  return cluster.mode === "raft";
}

function nodeAt(port) {
  return cluster.nodes.find(node => node.port === port);
}

function otherNodes(port) {
  return cluster.nodes.filter(node => node.port !== port);
}

/** Events name their peers by node id. */
function portOfId(id) {
  return cluster.nodes.find(node => node.report?.node_id === id)?.port;
}

function isDown(node) {
  return node.process === "killed" || node.process === "stopped";
}

function isDownOrPaused(node) {
  return isDown(node) || node.process === "paused";
}

function isResponding(node) {
  return node.process === "running" && node.report_age_ms < REPORT_AGE_MAX_MS;
}

/** Returns the leader. A leader that is cut off keeps its role for a while, so the higher term wins. */
function findLeader() {
  const claimants = cluster.nodes.filter(node => isResponding(node) && node.raft?.role === "leader");
  return claimants.sort((a, b) => b.raft.term - a.raft.term)[0];
}

/** The space before the unit is one at which no line is broken. */
function formatDuration(micros) {
  if (micros >= 1_000_000) {
    return `${(micros / 1_000_000).toFixed(1)}\u00a0s`;
  }
  return `${(micros / 1000).toFixed(micros < 10_000 ? 1 : 0)}\u00a0ms`;
}

/** Log indexes always have this mark, so that they cannot be mistaken for values of the counter. */
function formatIndex(index) {
  return `#${index}`;
}

/** Formats a range of log indexes: "#7", or "#7 to #9". */
function formatIndexes(first, last) {
  return first === last ? formatIndex(first) : `${formatIndex(first)} to ${formatIndex(last)}`;
}

function formatEntries(count) {
  return formatCount(count, "entry", "entries");
}
