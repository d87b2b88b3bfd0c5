// The panel that leads the user through a lab, one step at a time. The steps are in lab_steps.js.
//
// A lab has a button only while the cluster can run it.

/** The lab that is open, or null. See `openLab` for its fields. */
let activeLab = null;

function availableLabs() {
  if (nodes.some(isUnreachable) || (isRaftMode() && findLeader() === undefined)) {
    return [];
  }

  const canCut = nodes.every(node => node.status.fault_injection);
  return canCut ? possibleLabs({ isRaft: isRaftMode(), nodeCount: nodes.length }) : [];
}

/** Opens a lab at its first step. */
function openLab(lab) {
  // The steps assume that no link is cut at the start.
  healAllLinks();

  activeLab = {
    lab,
    // The nodes that the steps refer to.
    nodes,
    steps: createLabSteps(lab),
    stepIndex: 0,
    // Whether the current step's outcome has been seen. It stays set even if the cluster changes again.
    hasSeenOutcome: false,
  };

  byId("lab").hidden = false;
  goToStep(0);
}

function closeLab() {
  healAllLinks();
  byId("lab").hidden = true;

  // Return the focus to the button that opened the lab.
  byId(activeLab.lab.id)?.focus();
  activeLab = null;
}

function goToStep(index) {
  activeLab.stepIndex = index;
  activeLab.hasSeenOutcome = false;

  setText(byId("lab-message"), "");
  renderLab();
  byId("lab-title").focus();
}

async function runCurrentStep() {
  const step = activeLab.steps[activeLab.stepIndex];

  byId("lab-run").disabled = true;
  setText(byId("lab-message"), "…");
  await reportAction(byId("lab-message"), step.run());
  byId("lab-run").disabled = false;

  // Disabling the button has taken the focus from it.
  if (document.activeElement === document.body) {
    byId("lab-run").focus();
  }

  pollAllNodesNow();
}

function renderLab() {
  const labs = availableLabs();
  renderLabButtons(labs, activeLab?.lab, openLab);
  if (activeLab === null) {
    return;
  }

  // The steps may refer to a node that has left the cluster. That also happens when an in-memory
  // node restarts, because it comes back with a new id.
  if (activeLab.nodes.every(node => nodes.includes(node))) {
    renderLabStep();
  } else if (labs.includes(activeLab.lab)) {
    openLab(activeLab.lab);
    setText(byId("lab-message"), "The lab has restarted, because a node left or was replaced.");
  } else {
    closeLab();
  }
}

function renderLabStep() {
  const { lab, steps, stepIndex } = activeLab;
  const step = steps[stepIndex];

  // A step is not complete while its action is running, even if the outcome is already visible. The
  // user should get to read the action's message before moving on.
  const isRunning = byId("lab-run").disabled;
  if (!isRunning && !activeLab.hasSeenOutcome && step.isComplete) {
    activeLab.hasSeenOutcome = step.isComplete();
  }
  const isComplete = !isRunning && activeLab.hasSeenOutcome;

  setText(byId("lab-progress"), `${lab.name}, step ${stepIndex + 1} of ${steps.length}`);
  setText(byId("lab-title"), isComplete ? `✓ ${step.title}` : step.title);

  setText(byId("lab-text"), step.text);
  setText(byId("lab-explanation"), isComplete ? step.explanation ?? "" : "");
  setText(byId("lab-reading"), step.furtherReading ? `Further reading: ${step.furtherReading}.` : "");

  const runButton = byId("lab-run");
  runButton.hidden = !step.button;
  runButton.classList.toggle("primary", !isComplete);
  setText(runButton, step.button ?? "");

  // Each step builds on the ones before it, so none can be skipped.
  const nextButton = byId("lab-next");
  nextButton.disabled = !isComplete;
  nextButton.hidden = stepIndex === steps.length - 1;
  nextButton.classList.toggle("primary", isComplete);
}

function initLabPanel() {
  byId("lab-run").addEventListener("click", runCurrentStep);
  byId("lab-next").addEventListener("click", () => goToStep(activeLab.stepIndex + 1));
  byId("lab-close").addEventListener("click", closeLab);
  document.addEventListener("keydown", event => {
    if (event.key === "Escape" && activeLab !== null) {
      closeLab();
    }
  });
}
