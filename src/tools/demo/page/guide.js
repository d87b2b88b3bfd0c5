// The panel that leads through the introduction and the labs, and explains what happens.
//
// While nothing is broken, it shows a step of the introduction (introduction.js) or the question of a lab
// (labs.js). After a fault, it explains the cluster instead (situation.js, eventual.js), whichever button
// has caused the fault. A lab's verdict replaces that explanation until the viewer's next action.
//
// Each of these is a *view*: `{ label, title, text, button, action }`, and optionally `question`, `guesses`,
// `grade` and `offersReplay`. A button whose action is null is shown as unavailable.

/** The introduction as `{ stepIndex, firstIndex }`, or null. It shows the logs from `firstIndex` on. */
let introduction = null;

/** The open lab as `{ lab, guess, port, trial, verdict }`, or null. The fields are filled in this order. */
let labRun = null;

/** When the introduction or the lab was opened. Earlier faults are not part of it. */
let openedAtUs = null;

function resetGuide() {
  introduction = null;
  labRun = null;
  openedAtUs = cluster.now_us;
  returnToPresent();
  unpinLogs();
}

function openIntroduction() {
  resetGuide();
  introduction = { stepIndex: 0, firstIndex: null };
  repairEverything();
  actOnClients("pause");
}

/** Shows the running cluster, without the introduction or a lab. */
function openFreePlay() {
  resetGuide();
  actOnClients("resume");
  byId("guide-action").focus({ preventScroll: true });
}

/** A lab needs a whole cluster, and writes. */
function openLab(lab) {
  resetGuide();
  labRun = createLabRun(lab);
  repairEverything();
  actOnClients("resume");
}

function createLabRun(lab) {
  return { lab, guess: null, port: null, trial: null, verdict: null };
}

/** Chooses what the page opens with. After a reload, or in a second tab, an experiment may be under way. */
function startGuide() {
  resetGuide();
  if (hasFaults()) {
    return;
  }

  if (!isRaftMode()) {
    labRun = createLabRun(availableLabs()[0]);
  } else if (cluster.counter.is_paused) {
    introduction = { stepIndex: 0, firstIndex: null };
  }
}

/** Follows the cluster: ends the introduction at a fault, and advances the lab. */
function updateGuide() {
  if (openedAtUs === null) {
    startGuide();
  }

  const injections = injectionsSinceOpening();
  if (injections.length > 0) {
    introduction = null;
  }
  if (introduction !== null) {
    updateIntroduction();
  }
  if (labRun !== null) {
    updateLabRun(injections);
  }
}

function updateIntroduction() {
  // The logs begin with the viewer's write. The entries before it would need explaining.
  const areLogsHidden = partsHiddenAt(introduction.stepIndex).includes("logs");
  if (areLogsHidden) {
    introduction.firstIndex = Math.max(...cluster.nodes.map(node => node.raft?.last_index ?? 0)) + 1;
  }

  const write = findLastWrite();
  const hasSentWrite = write?.request.at_us > openedAtUs && write.response?.outcome === "acknowledged";
  if (hasSentWrite && INTRODUCTION[introduction.stepIndex].endsWithWrite) {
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

  const firstAttempt = (cluster.counter.recent.at(-1)?.id ?? -1) + 1;
  labRun.trial ??= { port: labRun.port, injections, firstAttempt };

  const result = labRun.verdict === null ? lab.findAnswer(labRun.trial) : undefined;
  if (result !== undefined) {
    labRun.verdict = { ...result, atUs: cluster.now_us };
  }
}

function renderGuide() {
  const view = chooseView();
  setText(byId("guide-label"), view.label);
  setText(byId("guide-title"), view.title);
  setText(byId("guide-text"), view.text);
  setText(byId("question"), view.question ?? "");
  byId("guide").dataset.grade = view.grade ?? "";

  // During a fault, the numbers in the text change too often for a screen reader to announce them.
  const isChanging = hasFaults() && view.grade === undefined;
  byId("guide-text").setAttribute("aria-live", isChanging ? "off" : "polite");

  const button = byId("guide-action");
  button.hidden = false;
  button.setAttribute("aria-disabled", view.action === null);
  setText(button, view.button);
  setButtonAction(button, view.action);

  renderGuesses(view.guesses ?? []);

  // A lab offers only what has happened in it.
  const subject = findLatestSubject(labRun === null ? 0 : openedAtUs);
  renderReplayOffer(view.offersReplay ? subject : null);

  byId("skip-introduction").hidden = introduction === null || view.offersReplay === true;
  byId("introduction").setAttribute("aria-pressed", introduction !== null);
  renderTabs(byId("labs"), availableLabs(), labRun?.lab, openLab);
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
  if (labRun === null) {
    return explanationView();
  }

  const { port, verdict } = labRun;
  if (port !== null && injectionsSinceOpening().length === 0) {
    return questionView();
  }
  const isVerdictNews = verdict !== null && !faultEvents().some(event => event.at_us > verdict.atUs);
  return isVerdictNews ? verdictView() : explanationView();
}

function injectionsSinceOpening() {
  return faultEvents().filter(event => event.at_us > openedAtUs && INJECTION_KINDS.includes(event.kind));
}

function introductionView(leader) {
  const { stepIndex } = introduction;
  const { title, text, button = "Next", action, offersReplay } = INTRODUCTION[stepIndex];
  const goToNextStep = () => {
    introduction.stepIndex = stepIndex + 1;
    scrollToResult();
  };

  return {
    label: `Introduction, ${stepIndex + 1} of ${INTRODUCTION.length}`,
    title,
    text: text(leader),
    button,
    action: action === undefined ? goToNextStep : () => action(leader),
    offersReplay,
  };
}

function questionView() {
  const { lab, port } = labRun;
  const labs = availableLabs();

  const injectFault = async () => {
    await actOnClients("resume");
    await (lab.fault === "cut" ? actOnAllLinks(port, lab.fault) : actOnNode(port, lab.fault));
  };
  return {
    label: labs.length > 1 ? `Lab ${labs.indexOf(lab) + 1} of ${labs.length}` : "Eventual mode",
    title: lab.name,
    text: lab.setup(port),
    question: lab.question,
    guesses: lab.guesses,
    button: lab.button(port),
    action: injectFault,
  };
}

function verdictView() {
  const { lab, guess, verdict } = labRun;
  const view = { ...chooseNextAction(), label: lab.question, text: verdict.reason };

  if (guess === null) {
    return { ...view, title: `The answer is “${verdict.answer}”`, grade: "none" };
  }
  if (guess === verdict.answer) {
    return { ...view, title: `You guessed “${guess}”, and that is right`, grade: "right" };
  }
  return { ...view, title: `You guessed “${guess}”, but the answer is “${verdict.answer}”`, grade: "wrong" };
}

function explanationView() {
  const { title, text } = isRaftMode() ? explainRaftCluster() : explainEventualCluster();
  return { ...chooseNextAction(), label: labRun?.lab.name ?? "Your own experiment", title, text };
}

/** Returns the buttons that go with a verdict or an explanation. */
function chooseNextAction() {
  const offersReplay = isRaftMode();
  if (hasFaults()) {
    return { offersReplay, button: describeRepair(), action: isLabWaiting() ? null : repairEverything };
  }

  const labs = availableLabs();
  if (labRun === null) {
    return { offersReplay, button: "Start the labs", action: () => openLab(labs[0]) };
  }

  // The lab has not begun, because its question has to name a leader.
  if (labRun.port === null && injectionsSinceOpening().length === 0) {
    return { offersReplay, button: "Waiting for a leader", action: null };
  }

  const { lab, verdict } = labRun;
  const nextLab = labs[labs.indexOf(lab) + 1];
  if (verdict === null || labs.length === 1) {
    return { offersReplay, button: "Repeat this lab", action: () => openLab(lab) };
  }
  if (nextLab === undefined) {
    return { offersReplay, button: "Try your own", action: openFreePlay };
  }
  return { offersReplay, button: `Next: ${nextLab.name.toLowerCase()}`, action: () => openLab(nextLab) };
}

/** Whether a repair would come too early for the lab to show its answer. */
function isLabWaiting() {
  if (!labRun?.trial || labRun.verdict !== null || cluster.counter.is_paused) {
    return false;
  }
  const isUntouched = faultEvents().at(-1) === labRun.trial.injections.at(-1);
  return isUntouched && !labRun.lab.isReadyForRepair?.(labRun.trial);
}

function initGuide() {
  byId("introduction").onclick = openIntroduction;
  byId("skip-introduction").onclick = openFreePlay;
}
