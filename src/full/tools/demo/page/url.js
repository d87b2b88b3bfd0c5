// Keeps the guide's place in the URL, so that the browser's Back and Forward buttons and a reload work.
//
// The places are `#introduction-3`, `#lab-2`, `#summary` and `#explore`. The guide owns the state, and the
// URL follows it. Only the browser's own navigation goes the other way.
//
// Once a lab's fault has begun, its entry in the browser's history also has the viewer's guess, and when the
// lab was opened. The supervisor sends all events again after a reload, so that is enough to go on.

function currentPlace() {
  if (introduction !== null) {
    return `#introduction-${introduction.stepIndex + 1}`;
  }
  if (labRun !== null) {
    return `#lab-${availableLabs().indexOf(labRun.lab) + 1}`;
  }
  return isSummaryOpen ? "#summary" : "#explore";
}

/** Adds an entry to the browser's history if the guide has moved on. */
function pushPlace() {
  if (location.hash !== currentPlace()) {
    history.pushState({ demoId: cluster.demo_id }, "", currentPlace());
  }
}

/** Corrects the URL without a new entry. Otherwise, Back would return to the URL that led here. */
function replacePlace() {
  const state = { demoId: cluster.demo_id };
  if (labRun?.trial) {
    const { firstAttempt, guess, port } = labRun;
    Object.assign(state, { openedAtUs, run: { firstAttempt, guess, port } });
  }
  history.replaceState(state, "", currentPlace());
}

/** Goes on with the lab whose fault had begun before a reload, if there is one. */
function resumeLabRun() {
  const lab = findLabInUrl();
  const { state } = history;
  if (lab !== undefined && state?.demoId === cluster.demo_id && state.run !== undefined) {
    labRun = { ...createLabRun(lab), ...state.run };
    openedAtUs = state.openedAtUs;
  }
}

function findLabInUrl() {
  return availableLabs().find((_lab, index) => location.hash === `#lab-${index + 1}`);
}

/** Opens the place that the URL names, and returns whether there is one. */
function openPlaceInUrl() {
  // The page reloads when a new demo takes over its port, and that demo should start at the beginning.
  if (history.state !== null && history.state.demoId !== cluster.demo_id) {
    return false;
  }

  const [name, number] = location.hash.slice(1).split("-");
  const index = Number(number) - 1;

  if (name === "introduction" && isRaftMode() && index in INTRODUCTION) {
    openIntroduction(index);
  } else if (findLabInUrl() !== undefined) {
    openLab(findLabInUrl());
  } else if (name === "summary" && solvedLabs.size > 0) {
    openSummary();
  } else if (name === "explore") {
    resetGuide();
  } else {
    return false;
  }
  return true;
}

function initUrl() {
  window.onpopstate = () => {
    if (cluster !== null) {
      openPlaceInUrl();
      replacePlace();
    }
  };
}
