// What each node knew at one step of a replay: its last entry, its timer, its vote, and its count.
//
// Votes and counts come from the steps that have been shown so far, so they change when the message that
// changes them is drawn. The last entry and the timer come from the node's own events.

/** A recorded log that is older than this may have grown since, and its caption gives its age. */
const LOG_AGE_MAX_US = 300_000;

/** Returns a node's `{ log, progress, timer, vote, tally }` after the last of an election's `steps`. */
function findElectionState(port, { role, term }, steps) {
  const own = events.filter(event => event.port === port && event.at_us >= steps[0].at_us);
  const atUs = steps.at(-1).at_us;
  const lastEntry = findLastEntry(own, role, atUs) ?? findLastReportedEntry(port, steps[0].event, atUs);

  return {
    ...lastEntry,
    timer: role === "leader" ? undefined : findPastTimer(own, atUs),
    vote: describeVote(port, term, steps),
    tally: role === "follower" ? undefined : countVotes(port, steps),
  };
}

/**
 * Returns a `log` that has only the node's last entry, and the caption of that entry as `progress`. Returns
 * `undefined` if the node's events do not tell.
 */
function findLastEntry(own, role, atUs) {
  const recorded = own.filter(event => event.log !== undefined);
  const before = recorded.findLast(event => event.at_us <= atUs);

  // A node that has lost its leader gets no entries, so its next event tells too. A leader's log still grows.
  const event = before ?? (role === "leader" ? undefined : recorded[0]);
  if (event === undefined) {
    return undefined;
  }

  const { last_index: index, last_term: term, commit_index: commitIndex } = event.log;
  const ageUs = atUs - event.at_us;
  const progress = ageUs > LOG_AGE_MAX_US ? `${formatDuration(ageUs)} ago` : "last entry";
  return { log: logEndingAt(index, term, commitIndex), progress };
}

/**
 * Like `findLastEntry`, for the old leader, which records no event when a fault strikes it. This uses its
 * report from before the fault. It may have appended more since, so the caption always gives the age.
 */
function findLastReportedEntry(port, fault, atUs) {
  const earlier = clusterBeforeEvent.get(fault);
  const node = earlier?.nodes.find(candidate => candidate.port === port);
  if (!node?.raft) {
    return { log: EMPTY_LOG, progress: "log unknown" };
  }

  const { last_index: index, commit_index: commitIndex } = node.raft;
  const ageUs = Math.max(0, atUs - earlier.now_us + 1000 * node.report_age_ms);
  const log = logEndingAt(index, termAt(node.raft, index), commitIndex);
  return { log, progress: `${formatDuration(ageUs)} ago` };
}

function logEndingAt(index, term, commitIndex) {
  return { last_index: index, commit_index: commitIndex, terms: [{ term, first_index: index }], entries: [] };
}

/** Returns `{ text, share }` if a follower's timer is about to end, or has just ended, and else nothing. */
function findPastTimer(own, atUs) {
  const changes = own.filter(event => event.kind === "role");
  const last = changes.findLast(event => event.at_us <= atUs);
  const change = last?.role === "pre-candidate" ? last : changes.find(event => event.at_us > atUs);
  if (change?.previous_role !== "follower" || change.silence_us === null) {
    return undefined;
  }

  const remainingUs = change.at_us - atUs;
  if (change.role === "pre-candidate" && change.is_early) {
    return remainingUs > 0 ? undefined : { text: "cut short" };
  }
  if (change.role === "pre-candidate" && remainingUs <= change.silence_us) {
    const text = remainingUs > 0 ? `${formatDuration(remainingUs)} left` : "ran out";
    return { text, share: Math.max(0, remainingUs) / change.silence_us };
  }
  return undefined;
}

/** Says for whom a node has voted in `term`, its current one, as far as the steps show. */
function describeVote(port, term, steps) {
  const vote = steps.findLast(({ port: from, event }) => {
    const isVote = event.role === "candidate" || (event.rpc === "vote" && event.reply === "granted");
    return from === port && isVote && event.term === term;
  });
  if (vote === undefined) {
    return `none in term ${replay.subject.election.victory.term}`;
  }
  return `for ${vote.toPort ?? "itself"}`;
}

/** Returns `{ name, ports }`: who has said yes in a node's latest campaign, beginning with itself. */
function countVotes(port, steps) {
  const start = steps.findLastIndex(step => step.port === port && step.event.role?.endsWith("candidate"));
  if (start === -1) {
    return undefined;
  }

  const rpc = steps[start].event.role === "candidate" ? "vote" : "pre-vote";
  const grants = steps.slice(start).filter(({ toPort, isLost, event }) => {
    return toPort === port && !isLost && event.rpc === rpc && event.reply === "granted";
  });
  const ports = [...new Set([port, ...grants.map(step => step.port)])];
  return { name: rpc === "vote" ? "votes won" : "pre-votes", ports };
}

/** Returns `{ name, ports }`: the nodes that the leader on `port` knows to have a write on disk. */
function countCopies(port, steps) {
  const copies = steps.filter(step => {
    const isOwn = step.port === port && step.effect?.progress === PROGRESS.saved;
    return isOwn || (step.toPort === port && !step.isLost && step.event?.reply === "accepted");
  });
  return { name: "confirmed", ports: [...new Set(copies.map(step => step.port))] };
}
