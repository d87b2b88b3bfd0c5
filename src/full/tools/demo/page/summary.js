// The end of the labs: what they have shown, something to try, and where the course starts.
//
// It lists only the labs that have given their answer. The viewer may have skipped the others, and can
// still go back to them. The pointer to the course is in page.html.

const RAFT_ENDING = {
  suggestion: "Try this: cut one of the leader's links. Will the follower at its other end take over?",
  button: "Cut one link",
  findAction: leader => leader && (() => actOnLink(leader.port, otherNodes(leader.port)[0].port, "cut")),
};

const EVENTUAL_ENDING = {
  suggestion: "Try this: cut a single link. Are writes lost although no node is cut off?",
  button: "Cut one link",
  findAction: () => () => actOnLink(cluster.nodes[0].port, cluster.nodes[1].port, "cut"),
};

function summaryView() {
  const { suggestion, button, findAction } = isRaftMode() ? RAFT_ENDING : EVENTUAL_ENDING;
  const labs = availableLabs().filter(lab => solvedLabs.has(lab));

  return {
    label: "Summary",
    title: "What you have seen",
    points: labs.map(lab => lab.lesson()),
    text: "",
    question: suggestion,
    button,
    action: findAction(findWorkingLeader()) ?? null,
  };
}
