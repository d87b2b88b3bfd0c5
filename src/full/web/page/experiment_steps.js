// The steps of the experiments in experiments.js. experiment_panel.js displays them.
//
// Each experiment surrounds its fault with writes: one before the cut, and one on each side of it.
//
// An experiment is a list of steps. Every step has a `title`, and a `text` that says what to do and what to
// predict. The other fields are optional:
//
// - `button` is the label of a button that calls `run`, which returns a promise of a message. Its argument is
//   the `activeExperiment` at the click.
// - `isActionDone` tests whether the user has done the button's work by hand, with the scissors.
// - `cutOffNode` is the node whose links the step asks the user to cut, if they are not cut already.
// - `usesEditor` says that `run` writes a key, and shows it in the editor. A write by hand does not complete
//   such a step, so its text names the button.
// - `isComplete` tests whether the polls show the expected outcome. Only the last step may omit it.
// - `findObstacle` checks the step's premise. It returns what the user must do to restore that, or "". The
//   button does nothing while there is an obstacle.
// - `explanation` replaces the text once the step is complete. It is in the past tense, because it stays.
// - `furtherReading` says where the mechanism is implemented or described.

/** An experiment's writes are a kind of their own, so that only their failures are dismissed. */
const EXPERIMENT_STORE = { ...STORE };

const HEAL_ACTION = {
  button: "Heal the links",
  run: () => setLinks(nodes.flatMap(linksOf), "heal"),
  isActionDone: () => findLinkObstacle(null) === "",
};

/** `leader` and its `term` are those at the experiment's start, and `undefined` in eventual mode. */
function createExperimentSteps(experiment, leader, term) {
  const target = chooseTarget(experiment, nodes, leader);
  return experiment.targetsLeader ? failoverSteps(target, term) : conflictSteps(target, leader);
}

/** The step that asks the experiment's question, and injects its fault. */
function faultStep(experiment, target, title) {
  return {
    title,
    text: experiment.question(nameOf(target)),
    button: experiment.button(nameOf(target)),
    run: () => setLinks(linksOf(target), "cut"),
    cutOffNode: target,
    // A follower that has not noticed the cut would forward a write, which might arrive after the heal.
    isComplete: () => isIsolated(target) && target.status.raft_role !== "follower",
  };
}

/** Names a link to cut or heal, until only `cutOffNode` is cut off. If that is null, no link may be cut. */
function findLinkObstacle(cutOffNode) {
  for (const { from, to, link } of listEdges()) {
    const needsCut = from === cutOffNode || to === cutOffNode;
    if (needsCut !== (link.state === "partitioned")) {
      const action = needsCut ? "cut" : "heal";
      return `To go on, ${action} the link between ${nameOf(from)} and ${nameOf(to)}: click its scissors.`;
    }
  }
  return "";
}

/** Says what to do until only `node` is cut off and, in Raft mode, has noticed that. */
function findCutObstacle(node) {
  // Until a Raft node notices the cut, it passes writes on, so it cannot promise that one was not stored.
  const hasNoticed = !isRaftMode() || node.status.raft_role === "candidate";
  return findLinkObstacle(node) || (hasNoticed ? "" : `Wait until ${nameOf(node)} notices the cut.`);
}

/**
 * Writes the experiment's key at `node`, and then shows that key in the editor and the inspector. It leaves
 * the editor alone if the user has unsaved text there, or has closed the experiment meanwhile.
 */
async function writeAndShow(opened, node, value) {
  // The user may close the experiment between the two writes of a step.
  if (opened !== activeExperiment) {
    throw new Error("the experiment has been closed");
  }

  const target = { key: parseKey(opened.key), node };
  const failure = await enqueueWrite(EXPERIMENT_STORE, target, async () => {
    // The steps overwrite each other on purpose, so the write has no condition.
    const { version } = await writeKey(target, value, null, ANY_REVISION);
    opened.versions.set(value, version);
  });
  if (failure !== null) {
    // The panel reports the failure. The form still shows the last write that has succeeded, so a line below
    // the form would seem to be about that write.
    dismissFailures(report => report.kind === EXPERIMENT_STORE);
    throw failure;
  }

  // The steps ask the user to watch the key's row.
  if (opened === activeExperiment && !opened.key.startsWith(byId("prefix").value)) {
    byId("prefix").value = "";
    reloadKeyList();
  }
  if (opened === activeExperiment && !isDirty()) {
    showWrittenKey(target.key);
  }
  return `OK from ${nameOf(node)}`;
}

/** Reads `key` from the node that the user has selected, unless that node would refuse. */
function showWrittenKey(key) {
  if (!refusesReads(selectedNode())) {
    selectKey(key);
    return;
  }

  // If the form has this key's old value, keep it. The editor reloads it when the node has caught up.
  if (!isCurrentKey(key)) {
    setCurrentKey(key);
  }
}

function refusesReads(node) {
  return isRaftMode() && isIsolated(node);
}

/** If `showWrittenKey` could not read the key, this does so once the selected node has a step's write. */
function showLateWrite() {
  const { key, node } = currentTarget();
  const isEmpty = selectedKey !== null && loadedRevision === undefined && isEditable() && !isBeingEdited();
  const isFromStep = [...activeExperiment.versions.values()].includes(versionOf(node.record));
  const canRead = isAvailable(node) && !refusesReads(node);

  if (isEmpty && isFromStep && canRead && hasRemoteChange() && !formClaim?.isReloading) {
    reloadInBackground({ key, node });
  }
}

/** Like `writeAndShow`, but throws unless the write is refused. */
async function writeExpectingRefusal(opened, node, value) {
  const outcome = await writeAndShow(opened, node, value).catch(error => error);
  if (outcome.status !== UNAVAILABLE) {
    throw new Error(`${nameOf(node)} did not refuse (${outcome.message ?? outcome}). Repeat this step.`);
  }

  // The text of a 503 guesses at the cause and advises an operator. The step explains the real cause.
  return `${nameOf(node)}: refused (not stored)`;
}

/** Whether `node` has `value` under the experiment's key, according to the inspector or else the table. */
function hasValue(node, value) {
  const { key } = activeExperiment;
  const record = key === inspectedKey() ? node.record : copyOnNode(comparisonOf(key), node)?.record;
  return formatValue(record, "text") === value;
}

function allNodesHave(value) {
  return nodes.every(node => hasValue(node, value));
}

/** The conflict experiment cuts all links of `isolatedNode`. `connectedNode` stays with the other nodes. */
function conflictSteps(isolatedNode, leader) {
  const connectedNode = leader ?? nodes.find(node => node !== isolatedNode);

  const connected = nameOf(connectedNode);
  const firstSteps = [
    {
      title: "One value everywhere",
      text: `Press “Store green” to write that colour at ${connected}, and watch it appear in each column.`,
      button: "Store green",
      usesEditor: true,
      run: opened => writeAndShow(opened, connectedNode, "green"),
      findObstacle: () => findLinkObstacle(null),
      isComplete: () => allNodesHave("green"),
    },
    faultStep(CONFLICT_EXPERIMENT, isolatedNode, "A node is cut off"),
  ];

  const remainingSteps = isRaftMode()
    ? raftConflictSteps(connectedNode, isolatedNode)
    : eventualConflictSteps(connectedNode, isolatedNode);
  return [...firstSteps, ...remainingSteps];
}

function raftConflictSteps(connectedNode, isolatedNode) {
  const connected = nameOf(connectedNode);
  const isolated = nameOf(isolatedNode);

  return [
    {
      title: "A write on each side",
      text: `Press “Store both” to write red at ${connected}, then blue at ${isolated}. Predict: which `
        + "write is acknowledged?",
      explanation: `${isolated} could not reach a majority, so it refused the write. The table shows `
        + "what each node stores, even an old copy that the node refuses to serve.",
      button: "Store both",
      usesEditor: true,
      run: async opened => {
        const first = await writeAndShow(opened, connectedNode, "red");
        const second = await writeExpectingRefusal(opened, isolatedNode, "blue");
        return `${first}. ${second}`;
      },
      cutOffNode: isolatedNode,
      findObstacle: () => findCutObstacle(isolatedNode),
      isComplete: () => hasValue(connectedNode, "red") && !hasValue(isolatedNode, "red"),
    },
    {
      title: "Healing the links",
      text: `What must ${isolated} do before its clients may read again? Predict which colour it shows.`,
      explanation: `${isolated} had to catch up with the leader's log, which brought it red.`,
      ...HEAL_ACTION,
      isComplete: () => areAllLinksLive() && allNodesHave("red"),
    },
    {
      title: "The trade-off",
      text: `No acknowledged write was lost. No client read a stale value, because ${isolated} did not `
        + "serve the old copy that the table showed. The price is availability: during the "
        + `partition, ${isolated} refused its clients. Without --raft, nodes make the opposite choice: `
        + "see ./run_server.sh --demo --eventual.",
      furtherReading: "src/full/consensus/mod.rs, and advance_commit in src/full/raft/leader.rs",
    },
  ];
}

function eventualConflictSteps(connectedNode, isolatedNode) {
  const connected = nameOf(connectedNode);
  const isolated = nameOf(isolatedNode);

  return [
    {
      title: "A write on each side",
      text: `Press “Store both” to write red at ${connected}, then blue at ${isolated}. Predict: which `
        + "write is acknowledged, and what does each node show?",
      explanation: "Both writes were acknowledged. The replicas diverged: each side kept its own colour.",
      button: "Store both",
      usesEditor: true,
      run: async opened => {
        const first = await writeAndShow(opened, connectedNode, "red");
        const second = await writeAndShow(opened, isolatedNode, "blue");
        return `${first}. ${second}`;
      },
      cutOffNode: isolatedNode,
      findObstacle: () => findCutObstacle(isolatedNode),
      isComplete: () => hasValue(connectedNode, "red") && hasValue(isolatedNode, "blue"),
    },
    {
      title: "Healing the links",
      text: "The nodes send each other what they have missed. Predict which colour wins, and why.",
      explanation: "Every node ended up with blue.",
      ...HEAL_ACTION,
      isComplete: () => areAllLinksLive() && allNodesHave("blue"),
    },
    {
      title: "The trade-off",
      get text() {
        const blueTime = formatTimestamp(activeExperiment.versions.get("blue"));
        const redTime = formatTimestamp(activeExperiment.versions.get("red"));
        return `Blue won, because its timestamp was later: ${blueTime}, against ${redTime} for red `
          + "(last write wins). The write of red was acknowledged, and is lost. That is the price of "
          + "staying available on both sides of a partition. With --raft, nodes make the opposite choice: "
          + "see ./run_server.sh --demo.";
      },
      furtherReading: "src/full/replication/mod.rs, and src/full/store/merge.rs",
    },
  ];
}

function failoverSteps(oldLeaderNode, term) {
  const followerNode = nodes.find(node => node !== oldLeaderNode);

  const oldLeader = nameOf(oldLeaderNode);
  const follower = nameOf(followerNode);

  // The first three steps assume that this leader is still in this term, and their texts name both.
  const findTermObstacle = () => {
    const hasEnded = oldLeaderNode.status.raft_term !== term;
    return hasEnded ? `${oldLeader} has left term ${term}. To go on, press Close and start again.` : "";
  };
  const findLeaderObstacle = () => findLeader() === undefined ? "Wait until a leader is elected." : "";

  return [
    {
      title: "A write to a follower",
      text: `${oldLeader} was elected leader in term ${term}. Press “Store Dylan” to write that name at `
        + `${follower}, a follower. Predict: what does a follower do with a write?`,
      explanation: `${follower} forwarded the write to the leader, which replicated it to all followers.`,
      button: "Store Dylan",
      usesEditor: true,
      run: opened => writeAndShow(opened, followerNode, "Dylan"),
      findObstacle: () => findTermObstacle() || findLinkObstacle(null),
      isComplete: () => allNodesHave("Dylan"),
    },
    {
      ...faultStep(FAILOVER_EXPERIMENT, oldLeaderNode, "The leader is cut off"),
      findObstacle: findTermObstacle,
    },
    {
      title: "The election",
      text: "The cut is silent, so all nodes must wait for a timeout.",
      explanation: "The heartbeats stopped, and a follower's election timer ran out. It asked whether it "
        + `could win (the pre-vote), and then won the vote in a new term. ${oldLeader} stepped down when no `
        + `majority answered it (check-quorum). It stayed a pre-candidate in term ${term}, because a `
        + "pre-vote that fails changes no term.",
      furtherReading: "src/full/raft/timers.rs. ./run_server.sh --demo replays each message",
      cutOffNode: oldLeaderNode,
      findObstacle: () => findTermObstacle() || findLinkObstacle(oldLeaderNode),
      isComplete: () => findLeader() !== undefined && oldLeaderNode.status.raft_role === "candidate",
    },
    {
      title: "A write on each side",
      text: `Press “Store both” to write Ada at the new leader, then Bob at ${oldLeader}. Predict: which `
        + "write is acknowledged?",
      explanation: `Ada was stored. ${oldLeader} could not reach a majority, so it refused Bob.`,
      button: "Store both",
      usesEditor: true,
      run: async opened => {
        const first = await writeAndShow(opened, findLeader(), "Ada");
        const second = await writeExpectingRefusal(opened, oldLeaderNode, "Bob");
        return `${first}. ${second}`;
      },
      cutOffNode: oldLeaderNode,
      findObstacle: () => findCutObstacle(oldLeaderNode) || findLeaderObstacle(),
      isComplete: () => hasValue(findLeader(), "Ada"),
    },
    {
      title: "The old leader returns",
      text: `Heal the links of ${oldLeader}. Predict: which node is the leader afterwards, and which `
        + `name does ${oldLeader} show?`,
      explanation: `${oldLeader} learned of the newer term, followed the new leader, and received the log `
        + "entries that it had missed.",
      furtherReading: "src/full/raft/election.rs, and section 5.2 of the Raft paper",
      ...HEAL_ACTION,
      isComplete: () => {
        const hasRejoined = areAllLinksLive() && oldLeaderNode.status.raft_role === "follower";
        return hasRejoined && allNodesHave("Ada");
      },
    },
  ];
}
