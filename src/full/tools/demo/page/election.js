// Finds the last election among the recorded events, and works out why it happened.
//
// An election is:
//
// - `victory`, the event at which a node became the leader.
// - `oldLeaderPort`, the leader before it, if the events name one.
// - `cause`, the fault that cost the old leader its majority. A busy machine can do that without one.
// - `start`, the event from which the election is timed: its cause, or else its first sign.
// - `campaigns`, the events at which the winner began a pre-vote. It may have needed several.
// - `outages`, the periods between the start and the victory in which no majority existed.

/** A fault can still depose a leader for this long after its repair, if a timer has run out meanwhile. */
const AFTEREFFECT_US = 1_000_000;

/** The last election, or null if there has been none. */
let lastElection = null;

function updateLastElection() {
  const found = findLastElection();
  if (found === null) {
    return;
  }

  // Old events are dropped. Without them, the same election would get a poorer explanation.
  const hasLostEvents = lastElection?.cause !== undefined && found.cause === undefined;
  if (found.victory !== lastElection?.victory || !hasLostEvents) {
    lastElection = found;
  }
}

function findLastElection() {
  // A cluster's first election, for term 2, replaces no leader, so there is nothing to explain.
  const roleChanges = events.filter(event => event.kind === "role");
  const victory = roleChanges.findLast(event => event.role === "leader");
  if (victory?.previous_role !== "candidate" || victory.term === 2) {
    return null;
  }

  // The old leader's reign began with the first event that names it as the leader of its term.
  const reigns = roleChanges.filter(event => event.leader !== null && event.term < victory.term);
  const oldTerm = Math.max(...reigns.map(event => event.term));
  const reign = reigns.find(event => event.term === oldTerm);
  const oldLeaderPort = reign && portOfId(reign.leader);
  const between = events.filter(event => event.at_us > (reign?.at_us ?? 0) && event.at_us <= victory.at_us);

  const cause = reign && findCause(oldLeaderPort, findEndOfReign(between, oldLeaderPort) ?? victory);
  const allCampaigns = between.filter(event => event.port === victory.port && event.role === "pre-candidate");
  const start = cause ?? allCampaigns.at(-1) ?? victory;

  const campaigns = allCampaigns.filter(event => event.at_us >= start.at_us);
  const outages = findOutages().filter(outage => {
    return outage.end?.at_us > start.at_us && outage.end.at_us < victory.at_us;
  });
  return { victory, oldLeaderPort, cause, start, campaigns, outages };
}

/** Returns the event at which a leader died or stepped down. One that is paused does neither. */
function findEndOfReign(candidates, port) {
  return candidates.find(event => {
    const hasSteppedDown = event.kind === "role" && event.role !== "leader";
    return event.port === port && (hasSteppedDown || event.kind === "kill" || event.kind === "exit");
  });
}

/** Returns the fault since which a leader had been without a majority, when its reign ended at `end`. */
function findCause(port, end) {
  let cause = undefined;
  let repair = undefined;

  let previous = NO_FAULTS;
  for (const event of faultEvents().filter(candidate => candidate.at_us <= end.at_us)) {
    const hadMajority = reachesMajority(port, previous);
    if (hadMajority && !reachesMajority(port, event)) {
      cause = event;
      repair = undefined;
    } else if (!hadMajority && reachesMajority(port, event)) {
      repair = event;
    }
    previous = event;
  }

  const isLongOver = repair !== undefined && end.at_us - repair.at_us > AFTEREFFECT_US;
  return isLongOver ? undefined : cause;
}

/** Returns the event at which another node voted for the winner. That node's earlier events came with it. */
function findDecidingVote({ victory }) {
  return events.find(event => {
    const isGrant = event.kind === "sent" && event.rpc === "vote" && event.reply === "granted";
    return isGrant && event.term === victory.term && portOfId(event.peer) === victory.port;
  });
}

function electionDurationUs({ start, victory }) {
  return victory.at_us - start.at_us;
}

/** Returns the title and the text that say what an election had to wait for. */
function explainElection(election) {
  const { victory, oldLeaderPort, cause, outages } = election;
  const verb = victory.port === oldLeaderPort ? "was elected again" : "took over";
  const duration = formatDuration(electionDurationUs(election));

  let text = describeDelay(election);
  if (victory.port === oldLeaderPort) {
    text += " A leader that is elected again keeps its uncommitted entries, and can still commit them.";
  }

  // After an outage, the time since the fault says only how long the viewer has waited.
  if (cause === undefined || outages.length > 0) {
    return { title: `${victory.port} won term ${victory.term}`, text };
  }
  return { title: `${victory.port} ${verb}, ${duration} after ${describeFaultEvent(cause)}`, text };
}

function describeDelay({ victory, oldLeaderPort, start, campaigns, outages }) {
  const { port, term } = victory;

  if (outages.length > 0) {
    let outageUs = 0;
    for (const outage of outages) {
      outageUs += outage.end.at_us - Math.max(outage.start.at_us, start.at_us);
    }
    const { end } = outages.at(-1);
    return `There was no majority for ${formatDuration(outageUs)}, until ${describeFaultEvent(end)}. `
      + `${port} won term ${term} another ${formatDuration(victory.at_us - end.at_us)} later.`;
  }

  const attempts = campaigns.length > 1 ? `, at attempt ${campaigns.length}` : "";
  return `${describeTrigger(campaigns[0], port, oldLeaderPort)} A majority elected it for term ${term}`
    + `${attempts}.`;
}

/** Says why the winner began its first campaign. */
function describeTrigger(campaign, port, oldLeaderPort) {
  if (campaign?.previous_role !== "follower") {
    return `${port} had been asking for votes already, and only now found a majority.`;
  }
  if (campaign.is_early) {
    return `The connection from ${oldLeaderPort ?? "its leader"} closed, so ${port} did not wait for its `
      + "election timer. That shortcut is an addition to basic Raft.";
  }
  if (campaign.silence_us === null) {
    return `${port} knew of no leader, so it asked for votes.`;
  }
  return `${port} heard no more heartbeats, so its election timer ran out.`;
}
