// Explains what a Raft cluster is doing, as `{ title, text }`. A `duration` may follow the title.
//
// The functions here look only at the nodes' reports and at the recorded events. They do not know which
// button was pressed or which lab is open, so they stay true whatever the user does.
//
// What one node knows is not what is so. An entry that is dashed on a follower may be committed, and a
// node that calls itself the leader may have no follower. So most sentences compare two nodes' reports.

/** A leader sends ten heartbeats a second, so a silence of this length is more than a late one. */
const LEADER_SILENCE_MIN_US = 300_000;

function explainRaftCluster() {
  if (!hasMajority()) {
    return explainNoMajority();
  }

  const leader = findWorkingLeader();
  if (leader === undefined) {
    return explainNoLeader();
  }

  // An election is the news until the user's next action.
  const minority = explainMinority(leader);
  const isLeadersElection = lastElection?.victory.term === leader.raft.term;
  if (isLeadersElection && !faultEvents().some(event => event.at_us > lastElection.victory.at_us)) {
    const { title, text } = explainElection(lastElection);
    return { title, text: `${text} ${minority?.aside ?? ""}`.trim() };
  }
  return minority ?? explainRecovery(leader);
}

/** Returns the leader if it can commit: it must be able to reach a node that follows it. */
function findWorkingLeader() {
  const leader = findLeader();
  const canCommit = leader !== undefined && otherNodes(leader.port).some(other => {
    return canTalk(leader.port, other.port) && isFollowing(other, leader);
  });
  return canCommit ? leader : undefined;
}

function isFollowing(node, leader) {
  const isInTerm = isResponding(node) && node.raft?.term === leader.raft.term;
  return isInTerm && node.raft.leader === leader.report.node_id;
}

function isCampaigning(node) {
  return isResponding(node) && ["pre-candidate", "candidate"].includes(node.raft?.role);
}

function explainNoMajority() {
  const start = findOutages().at(-1)?.start;
  const seconds = start === undefined ? 0 : Math.floor((cluster.now_us - start.at_us) / 1_000_000);

  let text = `${describeFaults()}. No two nodes can reach each other, so no write can be committed, and no `
    + "election can be won.";
  const leader = findLeader();
  if (leader !== undefined) {
    text += ` ${leader.port} has not noticed yet, and still acts as the leader.`;
  } else if (cluster.nodes.some(node => isResponding(node) && node.raft?.role === "pre-candidate")) {
    text += " A node first asks whether it could win, and gets no answer. This pre-vote, an addition "
      + "to basic Raft, keeps the term from rising.";
  }
  return { title: "No majority", duration: seconds > 0 ? ` for ${seconds} s` : "", text };
}

function explainNoLeader() {
  const faults = hasFaults() ? `${describeFaults()}. ` : "";
  const text = `${faults}No write can be committed until a majority follows one leader. `
    + describeSearchForLeader();
  return { title: "Waiting for a leader", text: text.trim() };
}

/** Says what the nodes that could form a majority are waiting for, or returns "" if that is not known. */
function describeSearchForLeader() {
  const connected = cluster.nodes.filter(node => reachesMajority(node.port));

  const starting = connected.find(node => node.process === "starting");
  if (starting !== undefined) {
    return `${starting.port} is still starting.`;
  }

  // Nothing tells which of two nodes will win, so a sentence about only one of them would mislead.
  const candidates = connected.filter(isCampaigning);
  if (candidates.length > 0) {
    return `${formatPorts(candidates)} ${candidates.length === 1 ? "asks" : "ask"} for votes.`;
  }

  const followers = connected.filter(node => isResponding(node) && node.raft?.role === "follower");
  if (followers.some(hasSeenLeaderDisconnect)) {
    return "The leader's connection has closed, so an election starts early. That shortcut is an addition to "
      + "basic Raft.";
  }

  // If only one follower is left, the other node may have just won, with a heartbeat on its way.
  if (followers.length < 2 || !followers.every(hearsNoHeartbeats)) {
    return "";
  }
  return `${formatPorts(followers)} hear no heartbeats, so their election timers are running out. Each has a `
    + "random length, and the first to run out starts an election.";
}

function formatPorts(nodes) {
  return formatList(nodes.map(node => node.port));
}

/** Whether a node's leader has disconnected, and the node has had no message or new role since. */
function hasSeenLeaderDisconnect({ port }) {
  const kinds = ["leader_disconnected", "role", "received", "restart"];
  return events.findLast(event => event.port === port && kinds.includes(event.kind))?.kind === kinds[0];
}

function hearsNoHeartbeats({ raft }) {
  return raft.timer.silence_us === null || raft.timer.silence_us > LEADER_SILENCE_MIN_US;
}

function describeRunningTimer({ port }) {
  return `${port} hears no heartbeats, so its election timer is running out.`;
}

/**
 * Explains a fault that has left the leader its majority, or returns null if there is none. `aside` is a
 * short version, which can follow the explanation of an election.
 */
function explainMinority(leader) {
  const followers = otherNodes(leader.port);
  const outsider = followers.find(node => !canTalk(leader.port, node.port));
  const partner = followers.find(node => node !== outsider);

  if (outsider === undefined) {
    return hasFaults() ? explainCutBetweenFollowers(leader) : null;
  }

  const majority = `${leader.port} and ${partner.port} are a majority, so writes are still committed.`;
  if (isDownOrPaused(outsider)) {
    return {
      title: describeFaults(),
      text: `${majority} ${partner.port} still gets heartbeats, so it has no reason to start an election. `
        + `${outsider.port} will get what it has missed once the leader reaches it again.`,
      aside: majority,
    };
  }

  let state = `${outsider.port} has not reported its state yet.`;
  if (isResponding(outsider) && outsider.raft) {
    state = [describeOutsider(outsider, partner), ...describeDashedEntries(outsider, leader)].join(" ");
  }
  return { title: describeFaults(), text: `${majority} ${state}`, aside: state };
}

/** Describes a running node that the leader cannot reach. `partner` follows that leader. */
function describeOutsider(node, partner) {
  const { port, raft } = node;
  if (raft.role === "leader") {
    return `${port} still believes that it leads term ${raft.term}.`;
  }
  if (hasSteppedDownInItsTerm(node)) {
    return `${port} got no more answers, and has stepped down in term ${raft.term}. That is an extra rule, `
      + "not part of basic Raft.";
  }
  if (raft.role === "follower") {
    return describeRunningTimer(node);
  }

  if (raft.role === "candidate") {
    return `${port} asks for votes${isCut(port, partner.port) ? ", but reaches nobody" : ""}.`;
  }

  const request = `${port} asks whether it could win an election`;
  const effect = `This pre-vote, an addition to basic Raft, keeps ${port} in term ${raft.term}.`;
  if (isCut(port, partner.port)) {
    return `${request}, but reaches nobody. ${effect}`;
  }

  // If the two are in different terms, the request or its reply is about to change that.
  if (raft.term === partner.raft.term) {
    return `${request}, but ${partner.port} still hears the leader. ${effect}`;
  }
  return `${request}.`;
}

/** A leader that is deposed by a newer term steps down too. But it has never led the term that it is in. */
function hasSteppedDownInItsTerm({ port, raft }) {
  const stepDown = events.findLast(event => {
    return event.port === port && (event.previous_role === "leader" || event.kind === "restart");
  });
  return stepDown?.previous_term === raft.term;
}

/** Returns the sentences about the entries that a node has, but does not know to be committed. */
function describeDashedEntries({ port, raft }, leader) {
  const sentences = [];

  // Without a common term in the nodes' memory, their logs cannot be compared.
  const sharedIndex = findLastSharedIndex(raft, leader.raft);
  if (sharedIndex === undefined) {
    return sentences;
  }

  const firstDashed = raft.commit_index + 1;
  const lastCommitted = Math.min(sharedIndex, leader.raft.commit_index);
  if (firstDashed <= lastCommitted) {
    const verb = firstDashed === lastCommitted ? "is" : "are";
    const indexes = formatIndexes(firstDashed, lastCommitted);
    sentences.push(`${port} has not heard that ${indexes} ${verb} committed.`);
  }

  // An entry of the leader's own term may just be newer than the leader's report.
  const hasForked = sharedIndex < raft.last_index && termAt(raft, raft.last_index) < leader.raft.term;
  if (hasForked) {
    const indexes = formatIndexes(sharedIndex + 1, raft.last_index);
    sentences.push(`Without a majority, ${port} cannot commit ${indexes}.`);
  }
  return sentences;
}

function explainCutBetweenFollowers(leader) {
  return {
    title: describeFaults(),
    text: `Followers talk only to their leader, and ${leader.port} reaches both. This link matters only in `
      + "an election, or if one of the two becomes the leader.",
  };
}

/** Explains a cluster without faults, and what the last repair has led to. */
function explainRecovery(leader) {
  const laggard = otherNodes(leader.port).find(node => !hasCaughtUp(node, leader));
  if (laggard !== undefined) {
    return {
      title: `${laggard.port} is catching up`,
      text: `Nothing is broken. Once ${leader.port} has reached ${laggard.port}, it finds the last entry on `
        + "which their logs agree, and sends everything after that.",
    };
  }

  const title = `All nodes follow ${leader.port} in term ${leader.raft.term}`;
  const deposal = describeRecentDeposal();
  const truncation = findRecentTruncation();
  if (truncation !== undefined) {
    return { title, text: `${deposal} ${explainTruncation(truncation)}`.trim() };
  }

  const text = faultEvents().length === 0
    ? "Nothing is broken. Kill, pause or cut off any node, and this panel explains what happens."
    : "Both followers have caught up. A node that has fallen behind learns the current term, follows its "
      + "leader, and gets the entries that it has missed.";
  return { title, text: `${deposal} ${text}`.trim() };
}

/** Says which leader a higher term has made step down since the last fault began, or returns "". */
function describeRecentDeposal() {
  const sinceUs = findLastInjection()?.at_us ?? Infinity;
  const deposal = events.findLast(event => {
    return event.previous_role === "leader" && event.term > event.previous_term && event.at_us > sinceUs;
  });
  if (deposal === undefined) {
    return "";
  }
  return `${deposal.port} acted as the leader until it learned of term ${deposal.term}, and stepped down.`;
}

/** The leader's log may have been shorter, so only the first of the entries is known to have differed. */
function explainTruncation({ port, first, last }) {
  return `${port} dropped ${formatIndexes(first, last)}, because the leader has a different entry at `
    + `${formatIndex(first)}. What it dropped was never committed, so no client had been told that it was `
    + "stored.";
}

function hasCaughtUp(node, leader) {
  if (!isFollowing(node, leader)) {
    return false;
  }
  const hasCommittedInTerm = termAt(node.raft, node.raft.commit_index) === leader.raft.term;
  return hasCommittedInTerm && leader.raft.commit_index - node.raft.commit_index < LAG_MIN;
}

function findLastInjection() {
  return faultEvents().findLast(event => INJECTION_KINDS.includes(event.kind));
}

/** Returns the event at which a node last dropped entries, if that was after the last fault began. */
function findRecentTruncation() {
  const sinceUs = findLastInjection()?.at_us ?? 0;
  return events.findLast(event => event.kind === "truncated" && event.at_us > sinceUs);
}
