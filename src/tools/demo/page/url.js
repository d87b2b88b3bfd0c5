// Keeps the guide's place in the URL, so that the browser's Back and Forward buttons and a reload work.
//
// The places are `#introduction-3`, `#lab-2`, `#summary` and `#explore`. The guide owns the state, and the
// URL follows it. Only the browser's own navigation goes the other way.
//
// The labs that were answered are kept in the tab's `sessionStorage`, because Back must not forget them. A
// browser that blocks cookies throws on any use of it, and a reload then starts without them.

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
  history.replaceState({ demoId: cluster.demo_id }, "", currentPlace());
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
  } else if (name === "lab" && index in availableLabs()) {
    openLab(availableLabs()[index]);
  } else if (name === "summary" && answeredLabs.size > 0) {
    openSummary();
  } else if (name === "explore") {
    resetGuide();
  } else {
    return false;
  }
  return true;
}

/** The name has the demo's id, so that a new demo on the same port starts at the beginning. */
function storageNameOf(lab) {
  return `${cluster.demo_id} ${lab.id}`;
}

function saveAnsweredLabs() {
  try {
    for (const lab of answeredLabs) {
      sessionStorage.setItem(storageNameOf(lab), "answered");
    }
  } catch {
    // See the top of this file.
  }
}

function restoreAnsweredLabs() {
  try {
    for (const lab of LABS) {
      if (sessionStorage.getItem(storageNameOf(lab)) !== null) {
        answeredLabs.add(lab);
      }
    }
  } catch {
    // See the top of this file.
  }
}

function initUrl() {
  window.onpopstate = () => {
    if (cluster !== null) {
      openPlaceInUrl();
      replacePlace();
    }
  };
}
