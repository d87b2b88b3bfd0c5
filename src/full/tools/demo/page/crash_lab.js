// The stages and the verdict of the crash lab: a node that has missed a committed write cannot win.
//
// Follower C is cut off, while leader A and follower B commit more writes. Then A is killed, and C's links
// are healed. B and C each need the other's vote. B refuses C, whose log is behind, so only B can win.
//
// If B asked first, it would win without refusing anything, and the lab would show nothing. So B is restarted
// when the links are healed. A node starts as a follower, and waits for an election timeout before it asks.

const FIRST_TO_ASK_WINS = "Yes, if it asks first";

/** Notes the crash, and the committed entries that the node which is cut off had missed by then. */
function observeMissedEntries(trial) {
  const crash = trial.injections.find(event => event.kind === "kill");
  if (trial.missed !== undefined) {
    addLateCommits(trial.missed);
  }
  if (crash === undefined || trial.crash !== undefined) {
    return;
  }

  // The viewer may have used a node's own button: too early, on another node, or after a heal.
  const victim = nodeAt(crash.port);
  const missed = findMissedEntries(trial.port, victim);
  trial.crash = crash;
  if (victim.raft.role === "leader" && isCutOff(trial.port, crash) && missed.first <= missed.last) {
    trial.missed = { ...missed, term: victim.raft.term };
  }
}

/** The leader may have committed more after its last report, and told its follower. */
function addLateCommits(missed) {
  for (const node of cluster.nodes.filter(candidate => candidate.raft?.term === missed.term)) {
    missed.last = Math.max(missed.last, node.raft.commit_index);
  }
}

/** Returns the indexes `{ first, last }` of the entries that `leader` has committed without a node. */
function findMissedEntries(port, leader) {
  return { first: nodeAt(port).raft.last_index + 1, last: leader.raft.commit_index };
}

/** Returns the view that leads to the lab's next action, or `undefined` if the viewer has left its plan. */
function findCrashLabStage({ port, crash, missed }) {
  if (crash === undefined) {
    return isCutOff(port) ? fallingBehindView(port) : undefined;
  }
  if (missed === undefined || !isDown(nodeAt(crash.port)) || findVoteAfter(crash) !== undefined) {
    return undefined;
  }

  const partner = otherNodes(port).find(node => node.port !== crash.port);
  const indexes = formatIndexes(missed.first, missed.last);
  const difference = `${partner.port} has the committed ${indexes}, and ${port} does not.`;
  if (!canTalk(port, partner.port)) {
    return {
      title: "The leader is dead",
      text: `${partner.port} and ${port} cannot reach each other, so neither can get a majority. `
        + difference,
      detail: `The button kills ${partner.port}, heals the links, and restarts ${partner.port}. A node that `
        + `has just started waits for its election timer, so ${port} gets a head start.`,
      button: `Let ${port} ask first`,
      action: isCampaigning(nodeAt(port)) ? () => giveHeadStart(port, partner) : null,
    };
  }
  return {
    title: "Who will win?",
    text: `The link between ${partner.port} and ${port} works again, and each needs the other's vote.`,
    button: "Waiting for the answer",
    action: null,
  };
}

/** Stops at a step that fails, so that its error stays on the screen, or if the viewer leaves the lab. */
async function giveHeadStart(port, partner) {
  const run = labRun;

  const isPartnerDown = isDown(partner) || await actOnNode(partner.port, "kill");
  if (!isPartnerDown || run !== labRun) {
    return;
  }

  const isHealed = await actOnAllLinks(port, "heal");
  if (isHealed && run === labRun) {
    await actOnNode(partner.port, "restart");
  }
}

function fallingBehindView(port) {
  const leader = findWorkingLeader();
  if (leader === undefined || leader.port === port) {
    return undefined;
  }

  // A write that was on its way during the cut may still arrive, so one missed entry is not enough.
  const { first, last } = findMissedEntries(port, leader);
  const isFarBehind = last - first + 1 >= LAG_MIN;

  const partner = otherNodes(port).find(node => node !== leader);
  const view = {
    title: `${port} is cut off`,
    text: `${leader.port} and ${partner.port} are a majority, so they can commit writes without ${port}.`,
    button: "Kill the leader",
  };
  if (!isFarBehind) {
    return { ...view, detail: "Wait until the clients have written a few times.", action: null };
  }
  return {
    ...view,
    detail: `${port} has missed ${formatIndexes(first, last)}. Now send the leader a real kill -9.`,
    action: () => actOnNode(leader.port, "kill"),
  };
}

/** Returns the vote that has decided an election since the event `crash`, or `undefined`. */
function findVoteAfter(crash) {
  return lastElection?.victory.at_us > crash.at_us ? findDecidingVote(lastElection) : undefined;
}

function findWhetherLaggardWon({ port, crash, missed }) {
  const vote = missed === undefined ? undefined : findVoteAfter(crash);
  if (vote === undefined) {
    return undefined;
  }

  // Both the request for a vote and the voter's event say where their node's log ended.
  const { victory } = lastElection;
  const hasWon = victory.port === port;
  const lastIndex = hasWon ? vote.index : vote.log.last_index;

  // The election proves nothing if the node took no part in it, or had caught up before it.
  if ((!hasWon && vote.port !== port) || lastIndex >= missed.last) {
    return undefined;
  }

  const gap = `${port} lacked the committed ${formatIndexes(lastIndex + 1, missed.last)}.`;
  if (hasWon) {
    const reason = `${gap} It won term ${victory.term} anyway, which Raft must not allow.`;
    return { answer: FIRST_TO_ASK_WINS, reason };
  }

  return {
    answer: "No",
    reason: `${gap} ${describeContest(port, crash, victory)}`,
    rule: "A committed write is on at least two nodes, and a winner needs two votes. So one of its voters "
      + "has the write, and would refuse a log without it. That is why a new leader has every acknowledged "
      + "write.",
  };
}

/**
 * Says how the node on `port` lost. Its head start can fail, or the viewer may have healed the links by hand.
 * The two requests can then cross, so the lack of a refusal does not mean that the winner asked first.
 */
function describeContest(port, crash, victory) {
  const ofWinner = events.filter(event => {
    return event.port === victory.port && event.at_us > crash.at_us && event.at_us < victory.at_us;
  });
  const refusal = ofWinner.find(event => {
    return event.kind === "sent" && event.reply === "denied" && portOfId(event.peer) === port;
  });
  if (refusal === undefined) {
    return `${victory.port} won term ${victory.term} before it had to answer ${port}, whose older log it `
      + "would have refused.";
  }

  const hadHeadStart = roleAt(victory.port, refusal.at_us).role === "follower";
  const attempt = hadHeadStart ? "Once the link was healed, it asked first" : "It tried to get elected";
  const ground = isDenialOfOlderLog(refusal) && !isDenialOfOldTerm(refusal) ? " its older log" : "";
  return `${attempt}, but ${victory.port} refused${ground}, and won term ${victory.term} itself.`;
}
