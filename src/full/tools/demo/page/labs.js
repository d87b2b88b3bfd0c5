// The labs. In each, the viewer predicts what a fault will do, injects it, and gets a verdict.
//
// The first two show Raft's rules of election, and have files of their own. A lab has:
//
// - `fault`, which is "pause" or "cut", and `targetsLeader`, whether it strikes the leader.
// - `needsRaft`, unless it runs in eventual mode too.
// - `setup(port)`, `question` and `guesses`, and `button(port)`, the label of the button for the fault.
// - `endsWithCrash`, if kills follow that fault, and `findStage(trial)`, the view that leads to each.
// - `findAnswer(trial)`, which returns `{ answer, reason }` once the cluster has shown which guess is right.
//   The result may have the `rule` behind it. If another guess is right in part, it also has
//   `exception: { answer, subject }`. Back can show the reason after the repair, so it must stay true.
// - `observe(trial)`, if it must remember something that the cluster shows only during the fault.
// - `isReadyForRepair(trial)`, if the fault may be repaired before the answer is known.
// - `lesson()`, its line in the summary.
//
// A *trial* is one run of a lab: `{ port, injections, firstAttempt }`. These are the node that was struck,
// the fault events, and the id of the clients' first request after them.

const LABS = [
  {
    id: "hang-lab",
    name: "Hang lab",
    fault: "pause",
    targetsLeader: true,
    needsRaft: true,
    setup: port => `Pause the leader, ${port}, like a machine that hangs. Its heartbeats stop for both `
      + "followers at the same moment. Watch their election timers.",
    question: "Will both followers start an election at the same time?",
    guesses: ["Yes", "No"],
    button: () => "Pause the leader",
    lesson: () => "Timers are random, so one node usually goes first. Each node votes once per term, so only "
      + "one can get a majority.",
    observe: observeTimers,
    findAnswer: findWhetherTimersTied,
    isReadyForRepair: trial => hasHadElection(trial) && findDecidingVote(lastElection) !== undefined,
  },
  {
    id: "crash-lab",
    name: "Crash lab",
    fault: "cut",
    targetsLeader: false,
    needsRaft: true,
    endsWithCrash: true,
    setup: port => `Cut off ${port}, so that it misses some writes. Then kill the leader, and let ${port} `
      + "be the first to ask for a vote.",
    question: "Can a node that has missed a committed write win?",
    guesses: [FIRST_TO_ASK_WINS, "No"],
    button: port => `Cut off ${port}`,
    lesson: () => "A node that lacks a committed write cannot win, so a new leader has every acknowledged "
      + "write.",
    observe: observeMissedEntries,
    findStage: findCrashLabStage,
    findAnswer: findWhetherLaggardWon,
    // Its stages do the waiting. Without a stage, the viewer has left the plan.
    isReadyForRepair: () => true,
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
    needsRaft: true,
    setup: port => `Cut both links of the leader, ${port}. It does not know, and keeps adding its clients' `
      + "writes to its log. Heal the links once the others have a new leader.",
    question: "What becomes of the isolated leader's new entries?",
    guesses: ["Committed later", "Dropped"],
    button: () => "Cut off the leader",
    lesson: () => "An old leader that follows a new one drops the entries that only it has. None was "
      + "acknowledged.",
    observe: observeIsolatedLeader,
    findAnswer: findFateOfEntries,
    isReadyForRepair: hasHadElection,
  },
];

/** The labs that have given a verdict. The supervisor keeps their numbers for as long as the demo runs. */
const solvedLabs = new Set();

function availableLabs() {
  return LABS.filter(lab => isRaftMode() || !lab.needsRaft);
}

function findUnsolvedLab() {
  return availableLabs().find(lab => !solvedLabs.has(lab));
}

/** Adds the labs that were solved before a reload, or in another tab. */
function updateSolvedLabs() {
  for (const lab of LABS.filter((_lab, index) => cluster.solved_labs.includes(index + 1))) {
    solvedLabs.add(lab);
  }
}

function markSolved(lab) {
  solvedLabs.add(lab);

  // If the supervisor does not respond, the next poll says so.
  sendRequest(`/labs/${LABS.indexOf(lab) + 1}/solved`, "POST").catch(() => null);
}

/** Returns the port of the node that a lab strikes. `leader` is `undefined` in eventual mode. */
function chooseTarget(lab, leader) {
  return lab.targetsLeader ? leader.port : cluster.nodes.findLast(node => node !== leader).port;
}

/** Whether `injections` are the lab's fault on the node at `port`, and nothing else. */
function isFaultOfLab(lab, port, injections) {
  const isPlannedCrash = event => lab.endsWithCrash && event.kind === "kill" && event.port !== port;
  const firstFault = injections.slice(0, injections.findLastIndex(event => !isPlannedCrash(event)) + 1);

  const expectedCount = lab.fault === "cut" ? otherNodes(port).length : 1;
  const areAsAsked = firstFault.every(event => {
    return event.kind === lab.fault && (event.port === port || event.peer_port === port);
  });
  return firstFault.length === expectedCount && areAsAsked;
}

function hasHadElection({ injections }) {
  return lastElection?.victory.at_us > injections[0].at_us;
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
    const reason = `${port} acknowledged writes without asking the others. Each side incremented its own `
      + "copy, and only one of the two copies can survive.";
    return { answer: "Yes", reason };
  }

  const others = formatPorts(otherNodes(port));
  const reason = `A write is acknowledged only once a majority has it, and ${port} reached no other node. So `
    + `its clients waited, and got an error. ${others} were a majority, and could go on without it.`;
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
    + "leader's entries. The dropped writes were never committed, so no client was told that they are "
    + "stored.";
  if (kept === null) {
    return { answer: "Dropped", reason: loss };
  }
  return {
    answer: "Dropped",
    reason: `${loss} But ${survival}`,
    exception: { answer: "Committed later", subject: kept },
  };
}
