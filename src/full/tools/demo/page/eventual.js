// Explains what a cluster in eventual mode is doing, as `{ title, text }`. Like situation.js, it looks
// only at the current state and the recorded events.

const EVENTUAL_PREMISE = "There is no leader here. Each node changes its own copy, and tells the others "
  + "afterwards. Clients take turns to read the counter from a node, and to store the next number there.";

function explainEventualCluster() {
  if (hasFaults()) {
    return explainDivergence();
  }

  // The latest write may still be on its way, so the copies may differ by one.
  const counts = cluster.counter.copies.map(copy => copy.count);
  if (Math.max(...counts) - Math.min(...counts) > 1) {
    return {
      title: "The copies still differ",
      text: "Nothing is broken. The nodes send each other the writes that they have missed.",
    };
  }

  const start = findStartOfLastFaults();
  const lostCount = cluster.counter.lost - (start?.lost ?? 0);
  if (lostCount > 0) {
    return explainLosses(start, lostCount);
  }

  const period = start === undefined ? "so far" : "since the last fault began";
  return {
    title: "Nothing is broken",
    text: `No increment has been lost ${period}. Increments are lost when a client adds 1 to a copy that is `
      + "out of date.",
  };
}

/** Returns the last fault that struck a whole cluster. Later ones have only added to it. */
function findStartOfLastFaults() {
  let start = undefined;
  let wasWhole = true;

  for (const event of faultEvents()) {
    if (wasWhole) {
      start = event;
    }
    wasWhole = event.stopped.length === 0 && event.cuts.length === 0;
  }
  return start;
}

function explainDivergence() {
  const running = cluster.nodes.filter(node => !isDownOrPaused(node)).map(node => node.port);
  if (running.length === 0) {
    return { title: describeFaults(), text: "No node is running, so no write can be stored." };
  }
  return {
    title: describeFaults(),
    text: `Every running node acknowledges writes without asking the others. ${describeOutlook(running)}`,
  };
}

/** Says what the faults do to the copies of the nodes on the `running` ports. */
function describeOutlook(running) {
  const cut = cluster.cuts.find(ends => ends.every(port => running.includes(port)));
  if (cut === undefined) {
    return describeReturn(running);
  }

  const relay = running.find(port => cut.every(end => port !== end && canTalk(port, end)));
  if (relay === undefined) {
    return "A cut alone loses nothing. But if clients write on both sides of it, only one side's writes "
      + "will survive.";
  }
  return `The writes of ${formatList(cut)} reach each other only late, by way of ${relay}. Whenever a `
    + "client adds 1 to a copy that is out of date, increments are lost.";
}

/** Says what awaits the nodes that are down or paused, when no link between the `running` ports is cut. */
function describeReturn(running) {
  const { copies, still_to_lose: stillToLose } = cluster.counter;

  if (stillToLose > 0) {
    return "A client has added to a copy that lacked some acknowledged increments. When the copies meet, the "
      + "last write wins, and the increments that only the other copy has are lost.";
  }

  // The copies fork only with the next write, which may never come: the clients can be paused.
  const runningCopies = copies.filter(copy => running.includes(copy.port));
  const includedMax = Math.max(...runningCopies.map(copy => copy.included));
  if (copies.some(copy => copy.included > includedMax)) {
    return "Only a stopped node has the latest increments. They are not lost, unless a client adds to an "
      + "older copy before they reach it.";
  }

  if (cluster.cuts.length > 0) {
    return "A node that returns behind a cut link gets the others' writes late, or not at all. Whenever a "
      + "client adds 1 to its old copy, increments are lost.";
  }
  return "A node that returns gets what it has missed.";
}

/**
 * The copies may have forked many times since the fault `start`, if any, so no one side need have won. An
 * increment can be lost without a fault too, so this names only a cause that the supervisor has seen.
 */
function explainLosses(start, lostCount) {
  const recentEvents = events.filter(event => event.at_us > (start?.at_us ?? 0));
  const increments = formatCount(lostCount, "acknowledged increment");
  const neutralTitle = `${increments} ${lostCount === 1 ? "was" : "were"} lost`;

  if (recentEvents.some(event => event.kind === "foreign_write")) {
    const text = "Another client has written or deleted the counter. That drops the increments which the old "
      + "value included.";
    return { title: neutralTitle, text };
  }

  const title = start === undefined ? neutralTitle : `That cost ${increments}`;
  const rule = "When two copies meet, the last write wins, and the increments that only the other copy had "
    + "are lost.";

  const overwrites = recentEvents.filter(event => event.kind === "overwritten");
  const [largest] = overwrites.sort((a, b) => b.dropped - a.dropped);
  if (largest === undefined) {
    return { title, text: start === undefined ? "The page has not seen what replaced them." : rule };
  }

  const { fork_count: count } = largest;
  const example = `Two clients both counted from ${count} to ${count + 1}, so two increments became one.`;
  return { title, text: `${example} ${rule}` };
}
