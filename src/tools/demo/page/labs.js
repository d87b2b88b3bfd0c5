// The labs. In each, the viewer predicts what a fault will do, injects it, and gets a verdict.
//
// The hang comes first, because it is the plain case of the introduction's election timer. A lab has:
//
// - `fault`, which is "kill", "pause" or "cut", and `targetsLeader`, whether it strikes the leader.
// - `setup(port)`, `question` and `guesses`, and `button(port)`, the label of the button for the fault.
// - `hidesSeconds`, if the numbers of the election timers would answer its question.
// - `findAnswer(trial)`, which returns `{ answer, reason }` once the cluster has shown which guess is right.
//   If another guess is right in part, the result also has `exception: { answer, subject }`.
// - `observe(trial)`, if it must remember something that the cluster shows only during the fault.
// - `isReadyForRepair(trial)`, if the fault may be repaired before the answer is known.
// - `lesson()`, its line in the summary.
//
// A *trial* is one run of a lab: `{ port, injections, firstAttempt }`. These are the node that was struck,
// the fault events, and the id of the clients' first request after them.

const HALF_A_SECOND_US = 500_000;

const TIMING_QUESTION = "How long will it take until another node leads?";
const TIMING_GUESSES = ["Under half a second", "Longer"];

const LABS = [
  {
    id: "hang-lab",
    name: "Hang lab",
    fault: "pause",
    targetsLeader: true,
    setup: port => `Pause the leader, ${port}. It falls silent, but its connections stay open, like those of `
      + "a machine that hangs.",
    question: TIMING_QUESTION,
    guesses: TIMING_GUESSES,
    hidesSeconds: true,
    button: () => "Pause the leader",
    lesson: () => "A leader that hangs is replaced once an election timer runs out.",
    findAnswer: findElectionTime,
    isReadyForRepair: hasHadElection,
  },
  {
    id: "crash-lab",
    name: "Crash lab",
    fault: "kill",
    targetsLeader: true,
    setup: port => `Send the leader, ${port}, a real kill -9. Its process ends, and so its connections close `
      + "at once.",
    question: TIMING_QUESTION,
    guesses: TIMING_GUESSES,
    button: () => "Kill the leader",
    lesson: () => "A crash closes connections, so the election starts early.",
    findAnswer: findElectionTime,
    isReadyForRepair: hasHadElection,
  },
  {
    id: "partition-lab",
    name: "Partition lab",
    fault: "cut",
    targetsLeader: false,
    setup: port => `Cut both links of ${port}. It still runs, and its clients still reach it.`,
    question: "Will a node that is cut off acknowledge writes?",
    guesses: ["Yes", "No"],
    button: port => `Cut off ${port}`,
    lesson: () => isRaftMode()
      ? "A node without a majority acknowledges no write."
      : "Without Raft, both sides of a cut acknowledge writes. When the copies meet, the last write wins, "
        + "and the other side's increments are lost.",
    findAnswer: findWhetherAcknowledged,
  },
  {
    id: "isolated-leader-lab",
    name: "Isolated leader lab",
    fault: "cut",
    targetsLeader: true,
    setup: port => `Cut both links of the leader, ${port}. It does not know, and keeps adding its clients' `
      + "writes to its log. Heal the links once the others have a new leader.",
    question: "What becomes of the isolated leader's new entries?",
    guesses: ["Committed later", "Dropped"],
    button: () => "Cut off the leader",
    lesson: () => "Entries that only an old leader has are dropped. None was acknowledged.",
    observe: observeIsolatedLeader,
    findAnswer: findFateOfEntries,
    isReadyForRepair: hasHadElection,
  },
];

function availableLabs() {
  return LABS.filter(lab => isRaftMode() || !lab.targetsLeader);
}

/** Returns the port of the node that a lab strikes. `leader` is `undefined` in eventual mode. */
function chooseTarget(lab, leader) {
  return lab.targetsLeader ? leader.port : cluster.nodes.findLast(node => node !== leader).port;
}

/** Whether `injections` are the lab's fault on the node at `port`, and nothing else. */
function isFaultOfLab(lab, port, injections) {
  const expectedCount = lab.fault === "cut" ? otherNodes(port).length : 1;
  const areAsAsked = injections.every(event => {
    return event.kind === lab.fault && (event.port === port || event.peer_port === port);
  });
  return injections.length === expectedCount && areAsAsked;
}

function hasHadElection({ injections }) {
  return lastElection?.victory.at_us > injections[0].at_us;
}

function findElectionTime({ port, injections }) {
  // A leader that is repaired early may win the election itself.
  if (!injections.includes(lastElection?.cause) || lastElection.victory.port === port) {
    return undefined;
  }

  const durationUs = electionDurationUs(lastElection);
  return {
    answer: TIMING_GUESSES[durationUs < HALF_A_SECOND_US ? 0 : 1],
    reason: `It took ${formatDuration(durationUs)} to get a new leader. ${describeDelay(lastElection)} Its `
      + "log has every committed entry, because no node votes for a log that is behind its own.",
  };
}

function findWhetherAcknowledged({ port, firstAttempt }) {
  const finished = cluster.counter.recent.filter(attempt => {
    return attempt.port === port && attempt.id >= firstAttempt && attempt.outcome !== "waiting";
  });

  // The first request may have slipped through before the cut reached the node.
  if (finished.length < 2 || !isCutOff(port)) {
    return undefined;
  }

  // On a busy machine, more requests may slip through, and without Raft some may time out. Neither answers
  // the question.
  const isAcknowledged = finished.at(-1).outcome === "acknowledged";
  if (isAcknowledged === isRaftMode()) {
    return undefined;
  }

  if (isAcknowledged) {
    const reason = `${port} acknowledges writes without asking the others. Each side now increments its own `
      + "copy, and only one of the two copies will survive.";
    return { answer: "Yes", reason };
  }

  const others = formatList(otherNodes(port).map(node => node.port));
  const reason = `A write is acknowledged only once a majority has it, and ${port} reaches no other node. So `
    + `its clients wait, and get an error. ${others} are a majority, and carry on without it.`;
  return { answer: "No", reason };
}

/** Notes which entries the old leader cannot commit. Once it has rejoined, it no longer shows that. */
function observeIsolatedLeader(trial) {
  const { raft } = nodeAt(trial.port);
  if (hasHadElection(trial) && raft.term < lastElection.victory.term) {
    trial.stranded ??= { term: raft.term, firstIndex: raft.commit_index + 1 };
  }
}

/**
 * An entry that was on its way during the cut may have reached a follower, whose reply was then lost. That
 * entry is in the new leader's log, and is committed like any other.
 */
function findFateOfEntries({ port, stranded }) {
  const node = nodeAt(port);
  const leader = findWorkingLeader();
  if (stranded === undefined || leader === undefined || !hasCaughtUp(node, leader)) {
    return undefined;
  }

  const lastKept = lastIndexOfTerm(node.raft, stranded.term);
  const kept = lastKept >= stranded.firstIndex ? formatIndexes(stranded.firstIndex, lastKept) : null;
  const survival = `${kept} had reached another node just in time, and so survived and got committed.`;

  const truncation = findRecentTruncation();
  if (truncation?.port !== port) {
    return kept === null ? undefined : { answer: "Committed later", reason: survival };
  }

  const loss = `${port} dropped ${formatIndexes(truncation.first, truncation.last)}, and took the new `
    + "leader's entries. What it dropped had reached no other node, so it was never committed or "
    + "acknowledged.";
  if (kept === null) {
    return { answer: "Dropped", reason: loss };
  }
  return {
    answer: "Dropped",
    reason: `${loss} But ${survival}`,
    exception: { answer: "Committed later", subject: kept },
  };
}
