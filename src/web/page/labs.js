// The labs of a node's page: guided experiments in which the user cuts links, and writes by hand.
// lab_steps.js has their steps. The demo has labs of its own, whose clients write all the time.
//
// - `targetsLeader` tells whether a lab cuts off the leader, or another node.
// - `question(name)` asks for a prediction, and `button(name)` labels the button that cuts the links.

const CONFLICT_LAB = {
  id: "conflict-lab",
  name: "Conflict lab",
  targetsLeader: false,
  button: name => `Cut off ${name}`,
  question: name => `Cut all links of ${name}. It still runs, and its clients still reach it. Will it `
    + "acknowledge their writes?",
};

const FAILOVER_LAB = {
  id: "failover-lab",
  name: "Failover lab",
  targetsLeader: true,
  button: () => "Cut off the leader",
  question: name => `Cut all links of the leader, ${name}. Nothing tells it so, and its clients still reach `
    + "it. What becomes of the writes that they send it?",
};

/** Returns the labs that can work on a cluster whose links can be cut. */
function possibleLabs({ isRaft, nodeCount }) {
  // Cutting off one of two Raft nodes would leave neither side with a majority.
  if (nodeCount < (isRaft ? 3 : 2)) {
    return [];
  }
  return isRaft ? [CONFLICT_LAB, FAILOVER_LAB] : [CONFLICT_LAB];
}

/** Returns the node that a lab cuts off. `leader` is `undefined` in eventual mode. */
function chooseTarget(lab, nodes, leader) {
  return lab.targetsLeader ? leader : nodes.findLast(node => node !== leader);
}
