// Follows a single write from the client to the disks and back, as steps like those of steps.js.
//
// The supervisor records the request and the response. The nodes record what they did with the entry.

/** The kinds of events that the supervisor records for a single write. */
const CLIENT_KINDS = ["request", "response"];

/** Stands for the client where a step has a port. */
const CLIENT = "client";

/** What the nodes do later than this after the request is not part of its story. */
const WRITE_STORY_US = 5_000_000;

/** How far an entry has got on a node, in order. A step that advances it has `effect: { port, progress }`. */
const PROGRESS = { appended: "in memory", saved: "on disk", committed: "committed", applied: "applied" };

/** Returns the last single write, or null if there has been none. */
function findLastWrite() {
  const request = events.findLast(event => event.kind === "request");
  return request === undefined ? null : findWrite(request);
}

/** Returns a write as the events `{ request, response }`. It has no response while its client waits. */
function findWrite(request) {
  const response = events.find(event => event.kind === "response" && event.attempt === request.attempt);
  return { request, response };
}

/**
 * Returns the `steps` of a write, whether more of them may arrive, and its `entry` as `{ index, term, port }`
 * if a leader has appended one.
 */
function followWrite({ request, response }) {
  const sentence = `A client asks ${request.port} to add 1 to the counter.`;
  const steps = [
    { at_us: request.at_us, port: CLIENT, toPort: request.port, label: "write", style: "plain", sentence },
  ];

  // The clients are paused, so the first entry that is appended after the request is the write's.
  const later = events.filter(event => {
    return event.at_us > request.at_us && event.at_us < request.at_us + WRITE_STORY_US;
  });
  const appended = later.find(event => event.kind === "appended" && event.is_client_write);
  const entry = response?.outcome === "refused" ? undefined : appended;
  if (entry !== undefined) {
    steps.push(...entrySteps(later, entry));
  }

  if (response !== undefined) {
    steps.push({ at_us: response.at_us, ...describeResponse(response) });
  }
  steps.sort((a, b) => a.at_us - b.at_us);
  remarkOnSpareCopy(steps);

  const isOver = cluster.now_us > request.at_us + WRITE_STORY_US || hasReachedEveryNode(steps);
  return { steps, entry, isGrowing: response === undefined || !isOver };
}

/** If all copies are shown before the commit, the leader would seem to have waited for the last. */
function remarkOnSpareCopy(steps) {
  const position = steps.findIndex(step => step.label === "commits");
  if (position === -1) {
    return;
  }

  const commit = steps[position];
  const copies = countCopies(commit.port, steps.slice(0, position));
  if (copies.ports.length === cluster.nodes.length) {
    commit.sentence += " The third was not needed, but happened to be almost as fast.";
  }
}

function hasReachedEveryNode(steps) {
  const count = progress => steps.filter(step => step.effect?.progress === progress).length;
  return count(PROGRESS.saved) === cluster.nodes.length && count(PROGRESS.applied) === cluster.nodes.length;
}

/** Returns the steps that concern the entry which the leader created at the event `appended`. */
function entrySteps(later, appended) {
  const { port: leaderPort, index, term } = appended;

  // From the moment when another entry takes this index, the events are about that one.
  const appends = later.filter(event => event.kind === "appended" && event.index === index);
  const replaced = appends.find(event => event.term !== term);
  const story = later.filter(event => replaced === undefined || event.at_us < replaced.at_us);
  const holders = appends.filter(event => event.term === term).map(event => event.port);

  const messages = story.filter(event => {
    return event.rpc === "append" && event.index < index && index <= event.index + event.entries;
  });
  const steps = createSteps(messages);
  for (const step of steps) {
    if (step.port === leaderPort && holders.includes(step.toPort) && !step.isLost) {
      step.effect = { port: step.toPort, progress: PROGRESS.appended };
    }
  }

  const sentence = `The leader adds the write to its log, as entry ${formatIndex(index)}. It could `
    + "still be lost, so no counter changes yet.";
  steps.push(progressStep(appended, appended, PROGRESS.appended, `adds ${formatIndex(index)}`, sentence));

  for (const port of holders) {
    const own = story.filter(event => event.port === port && event.index >= index);
    steps.push(...storageSteps(own, appended));
  }
  return steps;
}

/** Returns the steps at which the node whose events are `own` saved, committed and applied the entry. */
function storageSteps(own, appended) {
  const entry = `entry ${formatIndex(appended.index)}`;
  const steps = [];

  const saved = own.find(event => event.kind === "saved");
  if (saved !== undefined) {
    const sentence = `${saved.port} has ${entry} on its disk, safe from a crash.`;
    steps.push(progressStep(saved, appended, PROGRESS.saved, "on disk", sentence));
  }

  const committed = own.find(event => event.kind === "commit_index");
  if (committed !== undefined) {
    steps.push(commitStep(committed, appended));
  }

  const applied = own.find(event => event.kind === "applied");
  if (applied !== undefined) {
    const sentence = `${applied.port} applies ${entry}. Only now does its counter change.`;
    steps.push(progressStep(applied, appended, PROGRESS.applied, "applies", sentence));
  }
  return steps;
}

/** A leader decides that an entry is committed. A follower can only learn it from its leader's message. */
function commitStep(committed, appended) {
  const { port, at_us: atUs } = committed;
  const entry = `entry ${formatIndex(appended.index)}`;

  if (roleAt(port, atUs).role === "leader") {
    const sentence = `${port} knows that a majority has ${entry} on disk, so it commits it. Any two of the `
      + "three nodes are enough.";
    return progressStep(committed, appended, PROGRESS.committed, "commits", sentence);
  }

  const change = events.findLast(event => event.port === port && event.leader && event.at_us <= atUs);
  const leaderPort = change?.at_us > appended.at_us ? portOfId(change.leader) : appended.port;
  const sentence = `The leader tells ${port} that ${entry} is committed.`;
  const step = progressStep(committed, appended, PROGRESS.committed, "committed", sentence);
  return { ...step, port: leaderPort, toPort: port, style: termClass(appended.term) };
}

function progressStep({ at_us, port }, { term }, progress, label, sentence) {
  const style = `${termClass(term)} ${progress === PROGRESS.committed ? "solid" : ""}`;
  return { at_us, port, label, style, sentence, effect: { port, progress } };
}

function describeResponse({ port, outcome }) {
  if (outcome === "acknowledged") {
    const sentence = `${port} acknowledges the write. It will survive the failure of any one node.`;
    return { port, toPort: CLIENT, label: "reply", style: "plain", sentence };
  }
  if (outcome === "refused") {
    const sentence = "The write has failed, and is certainly not stored. The client may safely try again.";
    return { port: CLIENT, label: "not stored", style: "fault", sentence };
  }
  const sentence = "No commit was confirmed in time. The write may still take effect, or never.";
  return { port: CLIENT, label: "unknown", style: "fault", sentence };
}

function summarizeWrite({ request, response }) {
  if (response === undefined) {
    return `One write, still waiting for ${request.port}`;
  }
  const outcomes = { acknowledged: "acknowledged", refused: "refused", unknown: "left in doubt" };
  return `One write, ${outcomes[response.outcome]} after ${formatDuration(response.at_us - request.at_us)}`;
}
