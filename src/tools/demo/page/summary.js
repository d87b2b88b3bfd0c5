// The end of the labs: what they have shown, something to try, and the next lesson.
//
// It lists only the labs that have given their answer. The viewer may have skipped the others, and can
// still go back to them.

const RAFT_ENDING = {
  suggestion: "Try this: kill both followers. Will the last node's term keep rising?",
  button: "Kill both followers",
  findAction: leader => leader && (() => killFollowers(leader)),
  nextLesson: "Next lesson: build Raft yourself, with src/book/third.md.",
};

const EVENTUAL_ENDING = {
  suggestion: "Try this: cut a single link. Are writes lost although no node is cut off?",
  button: "Cut one link",
  findAction: () => () => actOnLink(cluster.nodes[0].port, cluster.nodes[1].port, "cut"),
  nextLesson: "Next lesson: build this store yourself, with src/book/second.md.",
};

function summaryView(answeredLabs) {
  const { suggestion, button, findAction, nextLesson } = isRaftMode() ? RAFT_ENDING : EVENTUAL_ENDING;
  const labs = availableLabs().filter(lab => answeredLabs.has(lab));

  return {
    label: "Summary",
    title: "What you have seen",
    points: labs.map(lab => lab.lesson()),
    text: nextLesson,
    question: suggestion,
    button,
    action: findAction(findWorkingLeader()) ?? null,
  };
}

function killFollowers(leader) {
  for (const follower of otherNodes(leader.port)) {
    actOnNode(follower.port, "kill");
  }
}
