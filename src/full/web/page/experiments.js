// The guided experiments of a node's page, which cut links and write on both sides of the cut.
// experiment_steps.js has their steps.
//
// - `keyPrefix` begins the name of the key that an experiment writes.
// - `targetsLeader` tells whether an experiment cuts off the leader, or another node.
// - `question(name)` asks for a prediction, and `button(name)` labels the button that cuts the links.

const CONFLICT_EXPERIMENT = {
  id: "conflict-experiment",
  name: "Conflict experiment",
  keyPrefix: "colour",
  targetsLeader: false,
  button: name => `Cut off ${name}`,
  question: name => `Cut all links of ${name}. It still runs, and its clients still reach it. Will it `
    + "acknowledge their writes?",
};

const FAILOVER_EXPERIMENT = {
  id: "failover-experiment",
  name: "Failover experiment",
  keyPrefix: "name",
  targetsLeader: true,
  button: () => "Cut off the leader",
  question: name => `Cut all links of the leader, ${name}. Nothing tells it so, and its clients still reach `
    + "it. Predict: how does it notice, and what do the other nodes do?",
};

/**
 * Returns a key for one run of an experiment, such as "colour-5f0c93ab". The user may have stored "colour".
 * A random name needs no check, which could not reach the other side of a cut link anyway.
 */
function createExperimentKey({ keyPrefix }) {
  const randomBytes = crypto.getRandomValues(new Uint8Array(4));
  return `${keyPrefix}-${Array.from(randomBytes, formatHexByte).join("")}`;
}

/** Returns the experiments that can work on a cluster whose links can be cut. */
function possibleExperiments({ isRaft, nodeCount }) {
  // Cutting off one of two Raft nodes would leave neither side with a majority.
  if (nodeCount < (isRaft ? 3 : 2)) {
    return [];
  }
  return isRaft ? [CONFLICT_EXPERIMENT, FAILOVER_EXPERIMENT] : [CONFLICT_EXPERIMENT];
}

/** Returns the node that an experiment cuts off. `leader` is `undefined` in eventual mode. */
function chooseTarget(experiment, nodes, leader) {
  return experiment.targetsLeader ? leader : nodes.findLast(node => node !== leader);
}
