// Works out what the cluster looked like at one step of a recording.
//
// A *moment* is `{ nodes, faults }`, with nodes of the same shape as in cluster.js. So nodes.js and logs.js
// draw the past just as they draw the present.
//
// The roles, terms and faults come from the recorded events. Those do not describe whole logs, so a moment
// of a write has only that write's entry, and a moment of an election has each node's last entry.

/** What each event leaves of a node's process. */
const PROCESS_AFTER = {
  kill: "killed",
  exit: "stopped",
  pause: "paused",
  restart: "running",
  resume: "running",
};

const EMPTY_LOG = { last_index: 0, commit_index: 0, terms: [], entries: [] };

function presentMoment() {
  return { nodes: cluster.nodes, faults: currentFaults() };
}

/** Returns the moment just after the last of `steps`, with which `recording` begins. */
function momentAfter(steps, recording) {
  const atUs = steps.at(-1).at_us;
  const faultsSoFar = faultEvents().filter(event => event.at_us <= atUs);

  const nodes = [];
  for (const { port } of cluster.nodes) {
    const change = faultsSoFar.findLast(event => event.port === port && event.kind in PROCESS_AFTER);
    const process = PROCESS_AFTER[change?.kind] ?? "running";
    const role = roleAt(port, atUs);
    const isOfWrite = steps[0].port === CLIENT;
    const { log, ...state } = isOfWrite
      ? findWriteState(port, recording, steps)
      : findElectionState(port, role, steps);
    nodes.push({ port, process, report_age_ms: 0, raft: { ...role, ...log }, ...state });
  }
  return { nodes, faults: faultsSoFar.at(-1) ?? NO_FAULTS };
}

/** Returns a node's `{ role, term }` at a time in the past. */
function roleAt(port, atUs) {
  const own = events.filter(event => event.port === port);
  const before = own.findLast(event => event.kind === "role" && event.at_us <= atUs);
  const after = own.find(event => event.kind === "role" && event.at_us > atUs);

  // Old events are dropped. The next change tells what it has replaced, and without one, nothing has changed.
  const next = after && { role: after.previous_role, term: after.previous_term };
  const { role, term } = before ?? next ?? nodeAt(port).raft ?? {};

  // A node starts as a follower, and records no change for that.
  const restart = own.findLast(event => event.kind === "restart" && event.at_us <= atUs);
  const hasJustRestarted = restart?.at_us > (before?.at_us ?? 0);
  return { role: hasJustRestarted ? "follower" : role, term };
}

/** Returns a node's `{ log, progress, tally, count }` after the last of a write's `steps`. */
function findWriteState(port, recording, steps) {
  const { entry } = recording;
  const progress = findProgress(port, steps);
  const isCounting = progress !== undefined && port === entry.port;
  const tally = isCounting ? countCopies(port, steps) : undefined;
  return { log: logWith(entry, progress), progress, tally, count: findPastCount(port, recording, progress) };
}

/** Returns a node's counter when a write had made this `progress` there, or `undefined` if it is unknown. */
function findPastCount(port, { entry, steps }, progress) {
  // The entry has the new value, and a node applies it directly after the entries before it.
  if (findProgress(port, steps) === PROGRESS.applied) {
    rememberEntries(cluster.nodes, candidate => candidate.index === entry.index);
    const value = knownEntries.get(`${entry.index}/${entry.term}`)?.value;
    return value && (progress === PROGRESS.applied ? value : value - 1);
  }

  const earlier = clusterBeforeEvent.get(replay.subject.write)?.nodes.find(node => node.port === port);
  return earlier && findStoredCount(earlier);
}

/** Returns how far the write's entry has got on a node, or `undefined` if it has not arrived. */
function findProgress(port, steps) {
  const reached = steps.filter(step => step.effect?.port === port).map(step => step.effect.progress);
  return Object.values(PROGRESS).findLast(progress => reached.includes(progress));
}

function logWith(entry, progress) {
  if (progress === undefined) {
    return EMPTY_LOG;
  }

  const { index, term } = entry;
  const isCommitted = progress === PROGRESS.committed || progress === PROGRESS.applied;
  return {
    last_index: index,
    commit_index: isCommitted ? index : index - 1,
    terms: [{ term, first_index: index }],
    entries: [{ index, term, kind: "write" }],
  };
}
