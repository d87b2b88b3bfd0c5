// The panel that leads the user through an experiment, one step at a time. See experiment_steps.js.
//
// An experiment has a button if the cluster has the mode, the size and the fault injection that it needs.
// Only a node's status reveals fault injection, so there is no button until every node has replied once.
// If a node or the leader goes missing later, the button is disabled. Removing it could move the whole page.
//
// A heal lets one side's writes replace the other's. So an experiment that ends heals only its *own cuts*:
// those that were made while a step asked for them, with its button or with the scissors. Any other cut is
// the user's, and stays unless the user agrees. Beside such a cut, the experiment's own cuts stay too,
// because a node that is connected again would carry the writes around it.

/** How long a step waits for its outcome before it suggests what may have gone wrong. */
const OUTCOME_TIMEOUT_MS = 8000;

/** The name under which the tab's `sessionStorage` keeps the open experiment while the page is reloaded. */
const SAVED_EXPERIMENT_NAME = "experiment";

/** The experiment that is open, or null. See `createExperimentState` for its fields. */
let activeExperiment = null;

/** What `saveExperiment` has stored, until the first polls have ended and the page can go on from it. */
let savedExperiment = null;

function availableExperiments() {
  const canCut = nodes.every(node => node.status?.fault_injection);
  return canCut ? possibleExperiments({ isRaft: isRaftMode(), nodeCount: nodes.length }) : [];
}

function canStartExperiment() {
  const lacksLeader = isRaftMode() && findLeader() === undefined;
  return !lacksLeader && !nodes.some(isUnreachable);
}

/** Opens an experiment at its first step, which asks the user to heal any link that is still cut. */
function openExperiment(experiment) {
  healOwnCuts();

  const leader = findLeader();
  activeExperiment = createExperimentState(experiment, leader, leader?.status.raft_term);

  byId("experiment").hidden = false;
  scheduleRender();
  goToStep(0);
}

function createExperimentState(experiment, leader, term) {
  return {
    experiment,
    key: createExperimentKey(experiment),
    // The nodes, the leader and the term that the steps refer to.
    nodes,
    leader,
    term,
    steps: createExperimentSteps(experiment, leader, term),
    stepIndex: 0,
    // The version of each value that the steps have stored.
    versions: new Map(),
    // The keys of the edges whose cut is the experiment's, or will be if it is made now.
    ownCuts: new Set(),
    // Whether the current step's requests are in flight.
    isRunning: false,
    // Whether the last run of the current step has ended without an error.
    hasSucceeded: false,
    // Whether the current step's outcome has been seen. It stays set even if the cluster changes again.
    hasSeenOutcome: false,
    // Since when the user has had nothing to do but wait, by `performance.now()`.
    waitingSince: 0,
  };
}

/** Without this, a reload would leave the links cut, and lose the steps that explain and heal them. */
function saveExperiment() {
  // A second reload may come before the page has gone on from the first.
  if (savedExperiment !== null) {
    return;
  }
  if (activeExperiment === null) {
    sessionStorage.removeItem(SAVED_EXPERIMENT_NAME);
    return;
  }

  const { experiment, leader, term, versions, ownCuts } = activeExperiment;
  const { key, stepIndex, hasSucceeded, hasSeenOutcome } = activeExperiment;
  sessionStorage.setItem(SAVED_EXPERIMENT_NAME, JSON.stringify({
    id: experiment.id,
    nodeIds: activeExperiment.nodes.map(idOf).join(),
    leaderId: leader && idOf(leader),
    term,
    versions: [...versions],
    ownCuts: [...ownCuts],
    progress: { key, stepIndex, hasSucceeded, hasSeenOutcome },
  }));
}

/** Goes on with a saved experiment, unless its steps would refer to other nodes now. */
function resumeExperiment({ id, nodeIds, leaderId, term, versions, ownCuts, progress }) {
  if (nodes.map(idOf).join() !== nodeIds) {
    return;
  }

  const experiment = [CONFLICT_EXPERIMENT, FAILOVER_EXPERIMENT].find(candidate => candidate.id === id);
  activeExperiment = {
    ...createExperimentState(experiment, findNode(leaderId), term),
    ...progress,
    versions: new Map(versions),
    ownCuts: new Set(ownCuts),
    waitingSince: performance.now(),
  };
  byId("experiment").hidden = false;
  scheduleRender();
}

function switchToExperiment(experiment) {
  // A click on the tab of the open experiment must not throw away the steps that the user has done.
  if (experiment === activeExperiment?.experiment) {
    return;
  }

  if (hasUsersCut()) {
    const risk = isRaftMode() ? "" : " Where the copies of a key differ, only the last write will survive.";
    if (!confirm(`The experiment begins by healing all cut links.${risk} Go on?`)) {
      return;
    }
    healEdges(listEdges().filter(isEdgeCut));
  }
  openExperiment(experiment);
}

function hasUsersCut() {
  return listEdges().some(edge => isEdgeCut(edge) && !isOwnCut(edge));
}

function isOwnCut(edge) {
  return activeExperiment?.ownCuts.has(edge.key) ?? false;
}

/** This includes links that look whole, because the polls do not show a cut that is still on its way. */
function healOwnCuts() {
  if (!hasUsersCut()) {
    healEdges(listEdges().filter(edge => isOwnCut(edge) && isEdgeChangeable(edge)));
  }
}

/** Decides who owns the next cut of each link that is whole. A link that is cut keeps its owner. */
function updateOwnCuts(step) {
  const nodeToCutOff = awaitsOutcome(step) ? step.cutOffNode : undefined;

  for (const edge of listEdges()) {
    if (isEdgeCut(edge) || edge.link.state === "unknown") {
      continue;
    }
    if (edge.from === nodeToCutOff || edge.to === nodeToCutOff) {
      activeExperiment.ownCuts.add(edge.key);
    } else {
      activeExperiment.ownCuts.delete(edge.key);
    }
  }
}

function closeExperiment() {
  healOwnCuts();
  byId("experiment").hidden = true;

  // Return the focus to the button that opened the experiment.
  byId(activeExperiment.experiment.id)?.focus();
  activeExperiment = null;
  scheduleRender();
}

function goToStep(index) {
  activeExperiment.stepIndex = index;
  activeExperiment.hasSucceeded = false;
  activeExperiment.hasSeenOutcome = false;

  setText(byId("experiment-message"), "");
  renderExperiment();
  byId("experiment-title").focus();
}

async function runCurrentStep() {
  const opened = activeExperiment;
  const step = opened.steps[opened.stepIndex];

  // Clear the form before sending the requests. If the form has unsaved text when a response arrives, the
  // user has typed that text since, and `writeAndShow` keeps it.
  if (step.usesEditor && isDirty()) {
    if (!confirmDiscard()) {
      showOutcome(byId("experiment-message"), new Error("Store or discard your changes in the editor first"));
      return;
    }
    clearForm();
  }

  opened.isRunning = true;
  showOutcome(byId("experiment-message"), "…");
  renderExperimentStep();

  const outcome = await step.run(opened).catch(error => error);
  opened.isRunning = false;
  opened.hasSucceeded = !(outcome instanceof Error);
  pollAllNodesNow();
  if (opened !== activeExperiment) {
    return;
  }

  showOutcome(byId("experiment-message"), outcome);
  if (step.usesEditor && isDirty()) {
    byId("experiment-message").append(". The editor has kept your text. To see the key, repeat this step.");
  }
  renderExperimentStep();
}

function renderExperiment() {
  if (savedExperiment !== null) {
    resumeExperiment(savedExperiment);
    savedExperiment = null;
  }

  const experiments = availableExperiments();
  renderTabs(byId("experiments"), experiments, activeExperiment?.experiment, switchToExperiment);
  for (const button of byId("experiments").children) {
    button.disabled = !canStartExperiment();
  }

  if (activeExperiment === null) {
    return;
  }

  // The steps may refer to a node that has left the cluster. That also happens when an in-memory
  // node restarts, because it comes back with a new id.
  if (activeExperiment.nodes.every(node => nodes.includes(node))) {
    renderExperimentStep();
    showLateWrite();
  } else if (canStartExperiment() && experiments.includes(activeExperiment.experiment)) {
    openExperiment(activeExperiment.experiment);
    setText(byId("experiment-message"), "The experiment has restarted, because a node left or was replaced.");
  } else {
    closeExperiment();
  }
}

function renderExperimentStep() {
  const { experiment, steps, stepIndex, isRunning } = activeExperiment;
  const step = steps[stepIndex];
  const obstacle = findObstacle(step);
  const canRun = !isRunning && obstacle === "";

  watchForOutcome(step, canRun);
  updateOwnCuts(step);
  const isComplete = !isRunning && activeExperiment.hasSeenOutcome;

  setText(byId("experiment-progress"), `${experiment.name}, step ${stepIndex + 1} of ${steps.length}`);
  setText(byId("experiment-title"), isComplete ? `✓ ${step.title}` : step.title);

  const explanation = isComplete ? step.explanation ?? "" : "";
  setText(byId("experiment-text"), explanation === "" ? step.text : "");
  setText(byId("experiment-explanation"), explanation);
  setText(byId("experiment-reading"), step.furtherReading ? `Further reading: ${step.furtherReading}.` : "");
  setText(byId("experiment-advice"), awaitsOutcome(step) ? obstacle || adviseOnDelay() : "");

  // Unlike `disabled`, `aria-disabled` lets the button keep the keyboard's focus. It does not stop a click.
  const runButton = byId("experiment-run");
  runButton.setAttribute("aria-disabled", !canRun);
  setButtonAction(runButton, canRun ? runCurrentStep : null);
  runButton.hidden = !step.button;
  runButton.classList.toggle("primary", !isComplete);
  setText(runButton, step.button ?? "");

  // Each step builds on the ones before it, so none can be skipped.
  const nextButton = byId("experiment-next");
  nextButton.disabled = !isComplete;
  nextButton.hidden = stepIndex === steps.length - 1;
  nextButton.classList.toggle("primary", isComplete);
}

function awaitsOutcome(step) {
  return step.isComplete !== undefined && !activeExperiment.hasSeenOutcome;
}

/** Updates `hasSeenOutcome` and `waitingSince` from the latest polls. */
function watchForOutcome(step, canRun) {
  const { hasSucceeded } = activeExperiment;

  // A step is not complete while its action is running, even if the outcome is already visible. The
  // user should get to read the action's message before moving on.
  const canComplete = awaitsOutcome(step) && canRun;

  // The user may have stored the expected value by hand, so a step that writes must have run.
  // A step that cuts or heals need not, because the user may use the scissors instead.
  const awaitsWrite = step.usesEditor && !hasSucceeded;
  if (canComplete && !awaitsWrite) {
    activeExperiment.hasSeenOutcome = step.isComplete();
  }

  // The time in which the user reads the step, or removes an obstacle, does not count as a delay.
  const awaitsClick = step.button && !hasSucceeded && !step.isActionDone?.();
  if (!canComplete || awaitsClick) {
    activeExperiment.waitingSince = performance.now();
  }
}

/** Returns what the user must do before `step` can run or be complete, or "". Every step needs all nodes. */
function findObstacle(step) {
  // While the local node is down, all the others seem unreachable too.
  const lostNode = [localNode, ...nodes].find(isUnreachable);
  if (lostNode !== undefined) {
    return `${nameOf(lostNode)} is unreachable. Start it. If it is running, press Close and start again.`;
  }
  return step.findObstacle?.() ?? "";
}

/** Returns advice if the outcome is overdue. `findObstacle` misses some causes, such as a changed key. */
function adviseOnDelay() {
  if (performance.now() - activeExperiment.waitingSince < OUTCOME_TIMEOUT_MS) {
    return "";
  }

  // The page reads only the keys in view and the editor's key, so it may have missed the outcome.
  const { key } = activeExperiment;
  if (!keysToPreview().includes(key)) {
    return `To go on, click the key “${key}”, or type its name in the editor.`;
  }
  return `Still waiting. If you have changed “${key}”, a link or a node, press Close and start again.`;
}

function initExperimentPanel() {
  // These ignore the second click of a double click, which would hit the next step's Next, or Close.
  setButtonAction(byId("experiment-next"), () => goToStep(activeExperiment.stepIndex + 1));
  setButtonAction(byId("experiment-close"), closeExperiment);

  try {
    savedExperiment = JSON.parse(sessionStorage.getItem(SAVED_EXPERIMENT_NAME));
  } catch {
    // A browser that blocks cookies throws on any use of the storage. The scissors still heal the links.
    return;
  }
  window.addEventListener("pagehide", saveExperiment);
}
