// Turns the recorded events into the story of an election: a list of steps, each with a sentence.
//
// Every step is made from an event that a node or the supervisor has recorded (see recorder.rs in the
// consensus module). This file selects and words the events, and adds none. A message is usually
// recorded twice, by its sender and by its receiver, and the two events become one step.
//
// A step is `{ at_us, event, port, label, sentence, style }`. A message also has `toPort`, and `isLost`
// with a `remark` if it did not get through.

const STEPS_MAX = 80;

const PRE_VOTE_REMARK = "This pre-vote, an addition to basic Raft, comes before it becomes a candidate.";

/** Returns the steps of an election from election.js. */
function electionSteps({ start, victory }) {
  const relevant = events.filter(event => !event.is_routine && !CLIENT_KINDS.includes(event.kind));
  const campaign = relevant.filter(event => event.at_us >= start.at_us && event.at_us <= victory.at_us);
  const aftermath = selectAftermath(relevant, victory);
  const steps = createSteps([...omitRepeatedCampaigns(campaign), ...aftermath]).slice(0, STEPS_MAX);

  const firstPreVote = steps.find(step => step.event.role === "pre-candidate");
  if (firstPreVote !== undefined) {
    firstPreVote.sentence += ` ${PRE_VOTE_REMARK}`;
  }
  return steps;
}

/** Without a majority, a node campaigns again and again. Its first and last attempts tell the story. */
function omitRepeatedCampaigns(story) {
  const isCampaign = event => event.role === "pre-candidate";

  return story.filter(event => {
    const campaigns = story.filter(other => isCampaign(other) && other.port === event.port);
    const isRepeat = event.at_us >= campaigns[1]?.at_us && event.at_us < campaigns.at(-1).at_us;
    const isOwnRequest = event.kind === "sent" && event.rpc === "pre-vote" && !event.reply;
    return !(isRepeat && (isCampaign(event) || isOwnRequest));
  });
}

/** Returns the events after a victory that concern a node until it has accepted the winner's entries. */
function selectAftermath(relevant, victory) {
  const pendingPorts = new Set(otherNodes(victory.port).map(node => node.port));
  const campaigningPorts = new Set();
  const selected = [];

  for (const event of relevant.filter(candidate => candidate.at_us > victory.at_us)) {
    // The next fault or the next term begins another story.
    const isOfNextTerm = event.kind === "role" && event.term > victory.term;
    if (isOfNextTerm || INJECTION_KINDS.includes(event.kind)) {
      break;
    }

    const peerPort = event.peer_port ?? portOfId(event.peer);
    const isPending = pendingPorts.has(event.port) || pendingPorts.has(peerPort);

    // A node that is cut off keeps campaigning. Its first attempt tells the story.
    const isRepeat = event.role === "pre-candidate" && campaigningPorts.has(event.port);
    if (event.role === "pre-candidate") {
      campaigningPorts.add(event.port);
    }

    if ((isPending && !isRepeat) || event.kind === "committed") {
      selected.push(event);
    }
    if (event.port === victory.port && event.kind === "received" && event.reply === "accepted") {
      pendingPorts.delete(peerPort);
    }
  }
  return selected;
}

function createSteps(story) {
  const steps = [];
  const pairedArrivals = new Set();

  for (const event of story) {
    const { at_us, port } = event;
    const peerPort = portOfId(event.peer);

    if (event.kind === "sent") {
      const arrival = findArrival(event);
      pairedArrivals.add(arrival);
      const message = describeMessage(event, port, peerPort);
      steps.push({ at_us, event, ...message, ...describeDelivery(event, arrival) });
    } else if (event.kind !== "received") {
      steps.push({ at_us, event, port, ...describeEvent(event) });
    } else if (!pairedArrivals.has(event)) {
      // The message was sent before the story begins, or its sender died before it was polled again.
      steps.push({ at_us, event, ...describeMessage(event, peerPort, port) });
    }
  }
  return steps;
}

/** A message that has waited for a repair is drawn like a lost one, because it took no part until then. */
function describeDelivery(sent, arrival) {
  const receiverPort = portOfId(sent.peer);
  if (arrival === undefined) {
    return { isLost: true, remark: `${receiverPort} has no record of receiving this.` };
  }

  const faults = faultEvents().findLast(event => event.at_us <= sent.at_us) ?? NO_FAULTS;
  const delayUs = arrival.at_us - sent.at_us;
  if (!canTalk(sent.port, receiverPort, faults) && delayUs > HEARTBEAT_LATE_US) {
    return { isLost: true, remark: `It gets through only ${formatDuration(delayUs)} later.` };
  }
  return {};
}

/** Returns the receiver's record of a message. A connection carries one request at a time. */
function findArrival(sent) {
  const receiverPort = portOfId(sent.peer);
  const isSameMessage = event => ["rpc", "term", "index", "reply"].every(name => event[name] === sent[name]);

  for (const event of events) {
    if (event.at_us < sent.at_us || event === sent || !isSameMessage(event)) {
      continue;
    }
    if (event.kind === "received" && event.port === receiverPort && portOfId(event.peer) === sent.port) {
      return event;
    }

    // The sender has tried again, so any later arrival belongs to that attempt.
    if (event.kind === "sent" && event.port === sent.port && event.peer === sent.peer) {
      return undefined;
    }
  }
  return undefined;
}

function describeMessage(message, port, toPort) {
  const describe = message.reply ? describeReply : describeRequest;
  const wording = describe(message, port, toPort);
  const isRefusal = ["denied", "conflict", "stale", "installing"].includes(message.reply);
  return { port, toPort, style: isRefusal ? "fault" : termClass(message.term), ...wording };
}

function describeRequest({ rpc, term, index, entries, is_routine: isRoutine }, from, to) {
  if (rpc === "pre-vote") {
    const sentence = `${from} asks whether ${to} would vote for it in term ${term}. A pre-vote changes no `
      + "term, so a node that cannot win disturbs nobody.";
    return { label: "pre-vote?", sentence };
  }
  if (rpc === "vote") {
    const sentence = `${from} asks ${to} for its vote in term ${term}, and says that its own log ends at `
      + `entry ${formatIndex(index)}.`;
    return { label: "vote?", sentence };
  }
  if (entries === 0) {
    const sentence = `${from} sends ${to} a heartbeat for term ${term}, which asks whether their logs `
      + `match at entry ${formatIndex(index)}.`;
    return { label: "heartbeat", sentence };
  }

  const noun = entries === 1 ? "entry" : "entries";
  const range = formatIndex(index + 1) + (entries === 1 ? "" : `–${index + entries}`);

  // The introduction replays routine messages before it has explained terms.
  const sentence = isRoutine
    ? `${from} sends ${noun} ${range} to ${to}. It serves each follower independently.`
    : `${from}, as the leader of term ${term}, sends ${to} ${noun} ${range}, to be appended only if their `
      + `logs match at entry ${formatIndex(index)}.`;
  return { label: `append ${range}`, sentence };
}

function describeReply(message, from, to) {
  const { rpc, reply, term, reply_term: replyTerm, index, entries } = message;

  if (reply === "granted") {
    const sentence = rpc === "pre-vote"
      ? `${from} would vote for ${to}: it has no working leader either, and the log of ${to} is at least as `
        + "up to date as its own."
      : `${from} votes for ${to}, and saves that to disk. It can vote for no other node in term ${term}.`;
    return { label: "yes", sentence };
  }
  if (reply === "denied") {
    const answer = rpc === "pre-vote" ? `would not vote for ${to}` : `refuses to vote for ${to}`;
    const sentence = `${from} ${answer} in term ${term}. ${explainDenial(message, from, to)}`;
    return { label: "no", sentence };
  }
  if (reply === "accepted") {
    const sentence = `${from} confirms that it has the leader's log on disk, up to entry `
      + `${formatIndex(index + entries)}.`;
    return { label: "ok", sentence };
  }
  if (reply === "conflict") {
    const sentence = `${from} does not have the leader's entry ${formatIndex(index)}, so it refuses. `
      + `${to} must try again from an earlier entry.`;
    return { label: "no match", sentence };
  }
  if (reply === "stale") {
    const sentence = `${from} refuses, because it is in term ${replyTerm}, and term ${term} is over.`;
    return { label: "old term", sentence };
  }
  return { label: "busy", sentence: `${from} is still saving a snapshot, and accepts no entries yet.` };
}

/** A reply gives no reason. This names one that the events prove, or else those that are possible. */
function explainDenial(denial, from, to) {
  const isBehind = isDenialOfOlderLog(denial);
  if (isDenialOfOldTerm(denial)) {
    const aside = isBehind ? ` Besides, the log of ${to} is behind its own.` : "";
    return `It is in term ${denial.reply_term} already.${aside}`;
  }
  if (isBehind) {
    return `The log of ${to} ends at ${formatIndex(denial.index)}, and is behind that of ${from}, which ends `
      + `at ${formatIndex(denial.log.last_index)}. A node never votes for a log that is behind its own.`;
  }
  return denial.rpc === "pre-vote"
    ? "A node says no if it believes that it leads, still hears a leader, or has a more up-to-date log."
    : "A node votes once per term, and never for a log that is behind its own.";
}

/** A pre-vote must ask about a term that the voter has not entered yet. */
function isDenialOfOldTerm({ rpc, term, reply_term: replyTerm }) {
  return rpc === "pre-vote" ? replyTerm >= term : replyTerm > term;
}

/** Whether the events show that a node which was denied a vote or a pre-vote was behind the voter. */
function isDenialOfOlderLog(denial) {
  // Each event has the log of the node that recorded it, so this needs the voter's and the candidate's.
  const request = events.findLast(event => {
    const isRequest = event.kind === "sent" && event.rpc === denial.rpc && !event.reply;
    const isSame = event.term === denial.term && event.log?.last_index === denial.index;
    return isRequest && isSame && event.port === portOfId(denial.peer) && event.at_us <= denial.at_us;
  });
  if (denial.kind !== "sent" || request === undefined) {
    return false;
  }

  if (request.log.last_term !== denial.log.last_term) {
    return request.log.last_term < denial.log.last_term;
  }
  return request.log.last_index < denial.log.last_index;
}

function describeEvent(event) {
  const { kind, port } = event;

  if (kind === "role") {
    const style = `${termClass(event.term)} ${event.role === "leader" ? "solid" : ""}`;
    return { style, ...describeRoleChange(event) };
  }
  if (kind === "leader_disconnected") {
    const sentence = `${port} sees the connection from its leader, ${portOfId(event.peer)}, close. It will `
      + "campaign after a short random delay, instead of a full election timeout. That shortcut is an "
      + "addition to basic Raft.";
    return { label: "leader gone", style: "plain", sentence };
  }
  if (kind === "committed") {
    const sentence = `A majority has an entry of term ${event.term} on disk, so ${port} commits `
      + `everything up to entry ${formatIndex(event.index)}, and can serve clients.`;
    const label = `commits ${formatIndex(event.index)}`;
    return { label, style: `${termClass(event.term)} solid`, sentence };
  }
  if (kind === "truncated") {
    const count = formatEntries(event.last - event.first + 1);
    const sentence = `${port} drops ${count} from ${formatIndex(event.first)} on, and takes the leader's `
      + "instead. What it drops was never committed, so no client was told that it is stored.";
    return { label: `drops ${count}`, style: "fault", sentence };
  }
  return describeAction(event);
}

function describeRoleChange(event) {
  const { port, role, term } = event;

  if (role === "pre-candidate") {
    const hasTimedOut = !event.is_early && event.silence_us !== null;
    return { label: hasTimedOut ? "times out" : "pre-candidate", sentence: describeCampaignStart(event) };
  }
  if (role === "candidate") {
    const sentence = `A majority would vote for ${port}, counting itself. It enters term ${term} as a `
      + "candidate, and votes for itself.";
    return { label: "candidate", sentence };
  }
  if (role === "leader") {
    const sentence = `${port} has the votes of a majority, and is the leader of term ${term}. It appends an `
      + "empty entry, the no-op, to begin its term.";
    return { label: `leads term ${term}`, sentence };
  }
  if (event.leader !== null) {
    const leader = portOfId(event.leader);
    const sentence = `${port} accepts ${leader} as the leader of term ${term}.`;
    return { label: `follows ${leader}`, sentence };
  }
  if (term > event.previous_term) {
    const effect = event.previous_role === "leader" ? "stops being the leader" : "enters it as a follower";
    const sentence = `${port} learns of the newer term ${term}, and ${effect}.`;
    return { label: `enters term ${term}`, sentence };
  }
  if (event.previous_role !== "leader") {
    return { label: "follower", sentence: `${port} gives up its campaign, and waits for a leader.` };
  }
  const sentence = `${port} steps down within term ${term}. A leader does this when no majority has answered `
    + "it for too long. That is an extra rule, called check-quorum, and not part of basic Raft.";
  return { label: "steps down", sentence };
}

function describeCampaignStart(event) {
  const { port, is_early: isEarly, silence_us: silenceUs, previous_role: previousRole } = event;

  if (isEarly) {
    return `The random delay of ${port} is over, so it asks whether it could win an election.`;
  }
  if (previousRole !== "follower") {
    return `The campaign of ${port} has not found a majority in time, so it asks again whether it could win.`;
  }
  if (silenceUs === null) {
    return `${port} knows of no leader, so it asks whether it could win an election.`;
  }
  return `${port} got its leader's last message ${formatDuration(silenceUs)} ago. Its random election timer `
    + "has run out, so it asks whether it could win an election.";
}

function describeAction(event) {
  const { kind, port, peer_port: peerPort } = event;
  const cutLabel = isCutOff(port, event) ? "cut off" : `cut from ${peerPort}`;
  const actions = {
    kill: ["kill -9", `You kill ${port}. Its process ends, and the system closes its connections.`],
    exit: ["stopped", `The process of ${port} ends, and its connections close.`],
    pause: ["paused", `You pause ${port}. Its connections stay open, so the others notice only silence.`],
    cut: [cutLabel, `${capitalize(describeFaultEvent(event))}. No node is told: the messages just stop.`],
    restart: ["restarted", `You restart ${port}. It reads its term, its vote and its log from its disk.`],
    resume: ["resumed", `You resume ${port}. It continues where it stopped, unaware of what it missed.`],
    heal: [`healed to ${peerPort}`, `You heal the link between ${port} and ${peerPort}.`],
  };
  const [label, sentence] = actions[kind];
  return { label, sentence, style: INJECTION_KINDS.includes(kind) ? "fault solid" : "plain" };
}
