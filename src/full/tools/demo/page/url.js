// Keeps the guide's place in the URL, so that the browser's Back and Forward buttons and a reload work.
//
// The places are `#introduction-3`, `#lab-2`, `#summary` and `#explore`. The guide owns the state, and the
// URL follows it. Only the browser's own navigation goes the other way.
//
// Once a lab's fault has begun, its entry in the browser's history also has the viewer's guess, the
// verdict, and when the lab was opened. The supervisor sends all events again after a reload, so that is
// enough to go on. But the events would not give the same verdict again, because it also depends on timers
// and requests that the page saw at the time.

function currentPlace() {
  if (introduction !== null) {
    return `#introduction-${introduction.stepIndex + 1}`;
  }
  if (labRun !== null) {
    return `#lab-${availableLabs().indexOf(labRun.lab) + 1}`;
  }
  return isSummaryOpen ? "#summary" : "#explore";
}

function currentHistoryState() {
  const state = { demoId: cluster.demo_id };
  if (labRun === null || injectionsSinceOpening().length === 0) {
    return state;
  }

  const { firstAttempt, guess, port, verdict } = labRun;
  return { ...state, openedAtUs, run: { firstAttempt, guess, port, verdict } };
}

/** Adds an entry to the browser's history if the guide has moved on, and keeps that entry up to date. */
function savePlace() {
  const state = currentHistoryState();
  if (location.hash !== currentPlace()) {
    history.pushState(state, "", currentPlace());
  } else if (JSON.stringify(state) !== JSON.stringify(history.state)) {
    // Browsers limit how often a page may change its history, so this must not happen at every poll.
    replacePlace();
  }
}

/** Corrects the URL without a new entry. Otherwise, Back would return to the URL that led here. */
function replacePlace() {
  history.replaceState(currentHistoryState(), "", currentPlace());
}

/** Goes on with the lab whose run is stored in the history's entry, and returns whether there is one. */
function resumeLabRun() {
  const lab = findLabInUrl();
  const { state } = history;
  if (lab === undefined || state?.demoId !== cluster.demo_id || state.run === undefined) {
    return false;
  }

  showLab(lab);
  Object.assign(labRun, state.run);
  openedAtUs = state.openedAtUs;
  return true;
}

function findLabInUrl() {
  return availableLabs().find((_lab, index) => location.hash === `#lab-${index + 1}`);
}

/** Shows the place that the URL names, and returns whether there is one. */
function showPlaceInUrl() {
  // The page reloads when a new demo takes over its port, and that demo should start at the beginning.
  if (history.state !== null && history.state.demoId !== cluster.demo_id) {
    return false;
  }

  const [name, number] = location.hash.slice(1).split("-");
  const index = Number(number) - 1;

  if (name === "introduction" && isRaftMode() && index in INTRODUCTION) {
    showIntroduction(index);
  } else if (findLabInUrl() !== undefined) {
    showLab(findLabInUrl());
  } else if (name === "summary" && solvedLabs.size > 0) {
    showSummary();
  } else if (name === "explore") {
    resetGuide();
  } else {
    return false;
  }
  return true;
}

/** Handles the browser's Back and Forward buttons. Only a return to the introduction changes the cluster. */
function followHistory() {
  if (cluster === null) {
    return;
  }

  const wasInIntroduction = introduction !== null;
  if (!resumeLabRun()) {
    showPlaceInUrl();
  }

  // Leaving the lab has usually repaired its fault, which would hide an older verdict (see `chooseView`).
  if (labRun?.verdict) {
    labRun.verdict.atUs = cluster.now_us;
  }

  // The introduction has no buttons with which the viewer could do this.
  if (introduction !== null && !wasInIntroduction) {
    setUpCluster(repairAndPause);
  }
  replacePlace();
}
