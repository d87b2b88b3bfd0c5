// The verdict of the hang lab: random timers keep two nodes from starting an election together.
//
// The verdict compares the two followers' timers. The one that runs out records an event. The other is
// restarted by the election, so its deadline has to be noted while it still runs.

/** Notes when each follower's timer will run out, unless a message restarts it first. */
function observeTimers(trial) {
  trial.deadlinesUs ??= new Map();
  const oldTerm = nodeAt(trial.port).raft.term;

  for (const node of otherNodes(trial.port).filter(isResponding)) {
    const { role, term, timer } = node.raft;
    if (role === "follower" && term === oldTerm && hearsNoHeartbeats(node)) {
      const reportedAtUs = cluster.now_us - 1000 * node.report_age_ms;
      trial.deadlinesUs.set(node.port, reportedAtUs + 1000 * timer.remaining_ms);
    }
  }
}

function findWhetherTimersTied({ port, injections, deadlinesUs }) {
  // A leader that is resumed early may win the election itself, or vote in it.
  const vote = injections.includes(lastElection?.cause) ? findDecidingVote(lastElection) : undefined;
  if (vote === undefined || vote.port === port || lastElection.victory.port === port) {
    return undefined;
  }

  const { start, victory } = lastElection;
  const campaign = events.filter(event => {
    return event.port !== port && event.at_us > start.at_us && event.at_us < victory.at_us;
  });
  const outcome = `${victory.port} won term ${victory.term} with two votes: its own and that of `
    + `${vote.port}.`;
  const rule = "Random timers usually let one node go first. A node votes only once per term, so no second "
    + "node can get a majority in that term.";

  const splitTerm = findSplitTerm(campaign);
  if (splitTerm !== undefined) {
    return {
      answer: "Yes",
      reason: `By chance, both became candidates in term ${splitTerm}, and each voted for itself. With new `
        + `random timers, ${outcome}`,
      rule,
      exception: { answer: "No", subject: "most elections" },
    };
  }

  const timers = describeTimers(campaign, port, deadlinesUs);
  const sentences = [timers, describeRefusal(campaign, victory), outcome];
  return { answer: "No", reason: sentences.filter(sentence => sentence !== "").join(" "), rule };
}

/** The first node to ask can still lose. Says why the winner refused it, or returns "". */
function describeRefusal(campaign, victory) {
  const refusal = campaign.find(event => {
    const isRefusal = event.kind === "sent" && event.rpc === "pre-vote" && event.reply === "denied";
    return isRefusal && event.port === victory.port && !isDenialOfOldTerm(event);
  });
  if (refusal === undefined) {
    return "";
  }

  // Both logs come from the same leader, so the shorter one is behind.
  const cause = refusal.index < refusal.log.last_index ? "had a longer log" : "still trusted the leader";
  return `${victory.port} ${cause}, and refused the other's pre-vote (an addition to basic Raft).`;
}

/** Returns the first term in which two nodes were candidates, or `undefined`. */
function findSplitTerm(campaign) {
  const terms = campaign.filter(event => event.role === "candidate").map(event => event.term);
  return terms.find((term, position) => terms.indexOf(term) < position);
}

/** Compares the timers of the two nodes that followed `oldLeaderPort`. */
function describeTimers(campaign, oldLeaderPort, deadlinesUs) {
  const timeouts = campaign.filter(event => event.role === "pre-candidate");
  const [first] = timeouts;

  // On a busy machine, a timer may have run out just before the pause.
  if (first?.previous_role !== "follower" || first.silence_us === null) {
    return "";
  }

  const { port: otherPort } = otherNodes(oldLeaderPort).find(node => node.port !== first.port);
  const otherTimeout = timeouts.find(event => event.port === otherPort);
  const remainingUs = deadlinesUs.get(otherPort) - first.at_us;

  let other = "had not run out yet";
  if (otherTimeout !== undefined) {
    other = `ran out ${formatDuration(otherTimeout.at_us - first.at_us)} later`;
  } else if (remainingUs > 0) {
    other = `still had ${formatDuration(remainingUs)} to go`;
  }
  return `The timer of ${first.port} ran out after ${formatDuration(first.silence_us)}. That of `
    + `${otherPort} ${other}.`;
}
