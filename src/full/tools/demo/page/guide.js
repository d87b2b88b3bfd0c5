// The panel that leads through the introduction and the labs, and explains what happens.
//
// While nothing is broken, it shows a step of the introduction (introduction.js), the question of a lab
// (labs.js) or the summary (summary.js). After a fault, it explains the cluster instead (situation.js,
// eventual.js), whichever button has caused the fault. A lab's verdict replaces that explanation until the
// viewer's next action.
//
// Each of these is a *view*: `{ label, title, text, button, action }`, and optionally `points`, `detail`
// (a second paragraph), `duration`, `question`, `guesses`, `grade` and `offersReplay`. A button whose action
// is null is shown as unavailable.

/**
 * The introduction as `{ stepIndex, firstIndex, hasWritten }`, or null. It shows the logs from `firstIndex`
 * on. `hasWritten` is whether the viewer's write has been acknowledged.
 */
let introduction = null;

/**
 * The open lab as `{ lab, firstAttempt, guess, port, trial, verdict }`, or null. The fields are filled in
 * this order. The lab counts the outcomes of the clients' requests from `firstAttempt` on.
 */
let labRun = null;

let isSummaryOpen = false;

/** When the introduction, the lab or the summary was opened. Earlier faults are not part of it. */
let openedAtUs = null;

/** The function that `setUpCluster` has yet to call, or null. */
let waitingSetup = null;

function resetGuide() {
  waitingSetup = null;
  introduction = null;
  labRun = null;
  isSummaryOpen = false;
  openedAtUs = cluster.now_us;
  returnToPresent();
  forgetRequestedWrite();
  unpinLogs();
}

/**
 * Calls `setup` once the polls show the viewer's earlier changes. Say the viewer cuts off a node, and opens
 * another lab while that request is on its way. An immediate repair would find nothing to heal.
 */
function setUpCluster(setup) {
  if (unseenChanges.length > 0) {
    waitingSetup = setup;
  } else {
    waitingSetup = null;
    setup();
  }
}

function repairAndPause() {
  repairEverything();
  actOnClients("pause");
}

function repairAndResume() {
  repairEverything();
  actOnClients("resume");
}

/** Goes to a step of the introduction. If that is open already, the viewer's write stays in view. */
function showIntroduction(stepIndex) {
  if (introduction === null) {
    resetGuide();
    introduction = createIntroduction();
  }
  introduction.stepIndex = stepIndex;
  returnToPresent();
}

function openIntroduction() {
  showIntroduction(0);
  setUpCluster(repairAndPause);
}

/** A viewer who enters at a later step sees the last entry, in place of a write of their own. */
function createIntroduction() {
  return { stepIndex: 0, firstIndex: Math.max(1, findLastIndexOfCluster()), hasWritten: false };
}

function findLastIndexOfCluster() {
  return Math.max(...cluster.nodes.map(node => node.raft?.last_index ?? 0));
}

function showSummary() {
  resetGuide();
  isSummaryOpen = true;
}

function openSummary() {
  showSummary();
  setUpCluster(repairAndResume);
}

/** Shows the running cluster, without the introduction or a lab. */
function openFreePlay() {
  resetGuide();
  setUpCluster(() => actOnClients("resume"));
  byId("guide-action").focus({ preventScroll: true });
}

function showLab(lab) {
  resetGuide();
  labRun = createLabRun(lab);
}

/** A lab needs a whole cluster, and writes. */
function openLab(lab) {
  showLab(lab);
  setUpCluster(repairAndResume);
}

/** Shows the first lab that is not solved, or else the summary. */
function showNextLesson() {
  const lab = findUnsolvedLab();
  if (lab === undefined) {
    showSummary();
  } else {
    showLab(lab);
  }
}

function openNextLesson() {
  showNextLesson();
  setUpCluster(repairAndResume);
}

function createLabRun(lab) {
  return { lab, firstAttempt: nextAttemptId(), guess: null, port: null, trial: null, verdict: null };
}

/**
 * Chooses what the page opens with. After a reload, or in a second tab, an experiment may be under way. So
 * this neither repairs a fault, nor pauses or resumes the clients.
 */
function startGuide() {
  resetGuide();
  if (resumeLabRun() || hasFaults() || showPlaceInUrl()) {
    return;
  }

  if (solvedLabs.size > 0 || !isRaftMode()) {
    showNextLesson();
  } else if (cluster.counter.is_paused) {
    introduction = createIntroduction();
  }
}

/** Follows the cluster: ends the introduction or the summary at a fault, and advances the lab. */
function updateGuide() {
  if (openedAtUs === null) {
    startGuide();
    replacePlace();
  }
  if (waitingSetup !== null) {
    // A fault that arrives late is not part of what the viewer has opened since.
    openedAtUs = cluster.now_us;
    setUpCluster(waitingSetup);
  }

  const injections = injectionsSinceOpening();
  if (injections.length > 0) {
    introduction = null;
    isSummaryOpen = false;
  }
  if (introduction !== null) {
    updateIntroduction();
  }
  if (labRun !== null && waitingSetup === null) {
    updateLabRun(injections);
  }
  savePlace();
}

function updateIntroduction() {
  if (introduction.hasWritten) {
    return;
  }

  // The logs begin with the viewer's write. The entries before it would need explaining.
  const areLogsHidden = partsHiddenAt(introduction.stepIndex).includes("logs");
  if (areLogsHidden) {
    introduction.firstIndex = findLastIndexOfCluster() + 1;
  }

  const write = findLastWrite();
  introduction.hasWritten = write?.request.at_us > openedAtUs && write.response?.outcome === "acknowledged";
  if (introduction.hasWritten && INTRODUCTION[introduction.stepIndex].sendsWrite) {
    introduction.stepIndex += 1;
  }
}

function updateLabRun(injections) {
  const { lab } = labRun;

  // The viewer may also inject the fault with a node's own button, so remember whom the question names.
  if (injections.length === 0) {
    const leader = findWorkingLeader();
    const canAsk = !hasFaults() && (leader !== undefined || !isRaftMode());
    labRun.port = canAsk ? chooseTarget(lab, leader) : null;
    return;
  }

  // If the viewer has done something else, the outcome says nothing about the guess.
  if (labRun.port === null || !isFaultOfLab(lab, labRun.port, injections)) {
    labRun.trial = null;
    return;
  }

  labRun.trial ??= { port: labRun.port, firstAttempt: nextAttemptId() };
  labRun.trial.injections = injections;
  lab.observe?.(labRun.trial);

  const result = labRun.verdict === null ? lab.findAnswer(labRun.trial) : undefined;
  if (result !== undefined) {
    labRun.verdict = { ...result, atUs: cluster.now_us };
    markSolved(lab);
  }
}

function renderGuide() {
  const view = chooseView();
  setText(byId("guide-label"), view.label);
  renderGuideTitle(view);
  setText(byId("guide-text"), view.text);
  setText(byId("guide-detail"), view.detail ?? "");
  byId("next-lesson").hidden = !isSummaryOpen;
  setText(byId("question"), view.question ?? "");
  byId("guide").dataset.grade = view.grade ?? "";

  // During a fault, the numbers in the text change too often for a screen reader to announce them.
  const isChanging = hasFaults() && view.grade === undefined;
  for (const id of ["guide-text", "guide-detail"]) {
    byId(id).setAttribute("aria-live", isChanging ? "off" : "polite");
  }

  const button = byId("guide-action");
  button.hidden = false;
  button.setAttribute("aria-disabled", view.action === null);
  setText(button, view.button);
  setButtonAction(button, view.action);

  syncChildren(byId("guide-points"), view.points ?? [], {
    keyOf: point => point,
    create: (list, point) => appendElement(list, "li", {}, point),
  });
  renderGuesses(view.guesses ?? []);
  renderReplayOffer(view.offersReplay ? findSubjectToOffer() : null);

  // The first step has this button too. Otherwise it would appear under the pointer, in place of Next.
  byId("guide-back").hidden = introduction === null;
  byId("guide-back").setAttribute("aria-disabled", introduction?.stepIndex === 0);

  byId("skip-introduction").hidden = introduction === null || view.offersReplay === true;
  renderGuideTabs();
}

function renderGuideTabs() {
  byId("introduction").setAttribute("aria-pressed", introduction !== null);

  renderTabs(byId("labs"), availableLabs(), labRun?.lab, openLab);
  for (const lab of solvedLabs) {
    setText(byId(lab.id), `✓ ${lab.name}`);
  }

  byId("open-summary").hidden = solvedLabs.size === 0;
  byId("open-summary").setAttribute("aria-pressed", isSummaryOpen);
}

/** The duration's element has `aria-live="off"`, so a screen reader does not announce it every second. */
function renderGuideTitle({ title, duration = "" }) {
  const [titleElement, durationElement] = byId("guide-title").children;
  setText(titleElement, title);
  setText(durationElement, duration);
}

/** Returns the write or the election that has to do with what the panel says, or null. */
function findSubjectToOffer() {
  // The introduction and a lab offer only what has happened in them.
  const subject = findLatestSubject(introduction === null && labRun === null ? 0 : openedAtUs);

  // While the cluster has no leader, the viewer would take the last election for the coming one.
  if (subject?.election !== undefined && findWorkingLeader() === undefined) {
    return null;
  }
  if (subject === null || !hasFaults()) {
    return subject;
  }

  // During a fault, the viewer would take an earlier election for its result.
  const event = subject.write ?? subject.election.victory;
  return event.at_us > findLastInjection()?.at_us ? subject : null;
}

function renderGuesses(guesses) {
  syncChildren(byId("guesses"), guesses, {
    keyOf: guess => guess,
    create: (row, guess) => appendElement(row, "button", { type: "button" }, guess),
    update: (button, guess) => {
      button.setAttribute("aria-pressed", guess === labRun.guess);
      button.onclick = () => labRun.guess = guess;
    },
  });
}

function chooseView() {
  const leader = findWorkingLeader();
  if (introduction !== null && leader !== undefined) {
    return introductionView(leader);
  }
  if (isSummaryOpen) {
    return summaryView();
  }
  if (labRun === null) {
    return explanationView();
  }

  const { lab, port, trial, verdict } = labRun;
  if (port !== null && injectionsSinceOpening().length === 0) {
    return questionView();
  }

  const stage = trial !== null && verdict === null ? lab.findStage?.(trial) : undefined;
  if (stage !== undefined) {
    return { ...stage, label: lab.name };
  }

  const isVerdictNews = verdict !== null && !faultEvents().some(event => event.at_us > verdict.atUs);
  return isVerdictNews ? verdictView() : explanationView();
}

function injectionsSinceOpening() {
  return faultEvents().filter(event => event.at_us > openedAtUs && INJECTION_KINDS.includes(event.kind));
}

function introductionView(leader) {
  const { stepIndex } = introduction;
  const { title, text, detail, sendsWrite, offersReplay } = INTRODUCTION[stepIndex];
  const label = `Introduction, ${stepIndex + 1} of ${INTRODUCTION.length}`;
  const view = { label, title, text: text(leader), detail: detail?.(leader), offersReplay };

  if (sendsWrite && !introduction.hasWritten) {
    return { ...view, button: "Send one write", action: () => sendOneWrite(leader.port) };
  }
  if (stepIndex === INTRODUCTION.length - 1) {
    return { ...view, button: "Start the clients", action: openNextLesson };
  }
  return { ...view, button: "Next", action: () => turnToStep(stepIndex + 1) };
}

/** Shows a step at once, so that a second press before the next poll goes on from there. */
function turnToStep(stepIndex) {
  showIntroduction(stepIndex);
  updateGuide();
  render();
  scrollToResult();
}

function goBackInIntroduction() {
  if (introduction?.stepIndex > 0) {
    turnToStep(introduction.stepIndex - 1);
  }
}

/** During a replay, the arrow keys belong to that. With Alt or Meta, they belong to the browser. */
function handleIntroductionKey(event) {
  const leader = introduction === null ? undefined : findWorkingLeader();
  if (leader === undefined || replay !== null || event.altKey || event.metaKey || event.repeat) {
    return;
  }

  if (event.key === "ArrowLeft") {
    goBackInIntroduction();
  } else if (event.key === "ArrowRight") {
    introductionView(leader).action();
  }
}

function questionView() {
  const run = labRun;
  const { lab, port } = run;
  const labs = availableLabs();

  return {
    label: labs.length > 1 ? `Lab ${labs.indexOf(lab) + 1} of ${labs.length}` : "Eventual mode",
    title: lab.name,
    text: isRaftMode() ? lab.setup(port) : EVENTUAL_PREMISE,
    detail: isRaftMode() ? "" : lab.setup(port),
    question: lab.question,
    guesses: lab.guesses,
    button: lab.button(port),
    action: () => injectFault(run, port),
  };
}

async function injectFault(run, port) {
  const areClientsWriting = await actOnClients("resume");

  // The viewer may have opened another lab meanwhile, which needs a whole cluster.
  if (!areClientsWriting || run !== labRun) {
    return;
  }

  const { fault } = run.lab;
  await (fault === "cut" ? actOnAllLinks(port, fault) : actOnNode(port, fault));
}

function verdictView() {
  const { lab, guess, verdict } = labRun;
  const view = { ...chooseNextAction(), label: lab.question, text: verdict.reason, detail: verdict.rule };

  if (guess === null) {
    return { ...view, title: `The answer is “${verdict.answer}”`, grade: "none" };
  }
  if (guess === verdict.answer) {
    return { ...view, title: `You guessed “${guess}”, and that is right`, grade: "right" };
  }
  if (guess === verdict.exception?.answer) {
    const title = `You guessed “${guess}”, and that is right for ${verdict.exception.subject}`;
    return { ...view, title, grade: "right" };
  }
  return { ...view, title: `You guessed “${guess}”, but the answer is “${verdict.answer}”`, grade: "wrong" };
}

function explanationView() {
  const { title, duration, text } = isRaftMode() ? explainRaftCluster() : explainEventualCluster();
  return { ...chooseNextAction(), label: chooseExplanationLabel(), title, duration, text };
}

function chooseExplanationLabel() {
  if (introduction !== null) {
    return "Introduction";
  }
  if (labRun === null || (labRun.trial === null && injectionsSinceOpening().length > 0)) {
    return "Your own experiment";
  }

  const { lab, trial } = labRun;
  const hasEndedEarly = trial !== null && !solvedLabs.has(lab) && !hasFaults() && !isRecoveringFromLab();
  return hasEndedEarly ? `${lab.name}: repaired before it showed the answer` : lab.name;
}

/** Returns the buttons that go with a verdict or an explanation. */
function chooseNextAction() {
  const offersReplay = isRaftMode();
  if (waitingSetup !== null) {
    return { offersReplay, button: "Waiting for your last action", action: null };
  }
  if (hasFaults()) {
    return { offersReplay, button: describeRepair(), action: isLabWaiting() ? null : repairEverything };
  }

  if (labRun === null) {
    return { offersReplay, button: describeNextLesson(), action: openNextLesson };
  }

  // The lab has not begun, because its question has to name a leader.
  if (labRun.port === null && injectionsSinceOpening().length === 0) {
    return { offersReplay, button: "Waiting for a leader", action: null };
  }

  const { lab, verdict } = labRun;
  if (verdict === null && isRecoveringFromLab()) {
    return { offersReplay, button: "Waiting for the answer", action: null };
  }
  if (!solvedLabs.has(lab)) {
    return { offersReplay, button: "Repeat this lab", action: () => openLab(lab) };
  }
  return { offersReplay, button: describeNextLesson(), action: openNextLesson };
}

/** Returns the label of the button that calls `openNextLesson`. */
function describeNextLesson() {
  if (solvedLabs.size === 0) {
    return "Start the labs";
  }
  const lab = findUnsolvedLab();
  return lab === undefined ? "See the summary" : `Next: ${lab.name.toLowerCase()}`;
}

/** Whether a repair would come too early for the lab to show its answer. */
function isLabWaiting() {
  if (!labRun?.trial || labRun.verdict !== null || cluster.counter.is_paused) {
    return false;
  }
  const isUntouched = faultEvents().at(-1) === labRun.trial.injections.at(-1);
  return isUntouched && !labRun.lab.isReadyForRepair?.(labRun.trial);
}

/** Whether a node is still catching up after the lab's fault, which may yet show the answer. */
function isRecoveringFromLab() {
  if (!isRaftMode() || labRun.trial === null) {
    return false;
  }
  const leader = findWorkingLeader();
  return leader === undefined || otherNodes(leader.port).some(node => !hasCaughtUp(node, leader));
}

function initGuide() {
  byId("introduction").onclick = openIntroduction;
  byId("open-summary").onclick = openSummary;
  byId("guide-back").onclick = goBackInIntroduction;
  byId("skip-introduction").onclick = openFreePlay;
  document.addEventListener("keydown", handleIntroductionKey);
  window.addEventListener("popstate", followHistory);
}
