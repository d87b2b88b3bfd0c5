// Replays an election or a single write, one step at a time.
//
// The page shows either the present or the past, never some of each. During a replay, the cards show the
// moment of the current step (moment.js), its message travels between them (message.js), and a sequence
// diagram takes the place of the logs (diagram.js). The clients rest meanwhile: see `pollCluster`.
//
// The *subject* of a replay is `{ write }` or `{ election }`. A *recording* is what the events say about
// it: `{ title, lifelines, steps, entry, isGrowing }`. It grows while events arrive.

/** A step is shown for long enough to read its sentence. */
const STEP_BASE_MS = 600;
const STEP_MS_PER_CHARACTER = 40;

/** A step that repeats an earlier one for another node needs only the time to watch it. */
const REPEATED_STEP_MS = 1100;

/** The followers' first replies to a new leader have been polled this long after its victory. */
const ELECTION_AFTERMATH_US = 1_000_000;

/** The replay as `{ subject, recording, stepIndex, moment, isPlaying, … }`, or null in the present. */
let replay = null;

/** Returns the last write or the last election that began after `sinceUs`, whichever ended later, or null. */
function findLatestSubject(sinceUs) {
  const write = findLastWrite();
  const writeEndUs = write?.response?.at_us ?? Infinity;
  if (write?.request.at_us > sinceUs && writeEndUs > (lastElection?.victory.at_us ?? 0)) {
    return { write: write.request };
  }

  const isOnRecord = lastElection?.start.at_us > sinceUs && events.includes(lastElection.start);
  return isOnRecord ? { election: lastElection } : null;
}

function createRecording({ write: request, election }) {
  const ports = cluster.nodes.map(node => node.port);

  if (request !== undefined) {
    const write = findWrite(request);
    return { title: summarizeWrite(write), lifelines: [CLIENT, ...ports], ...followWrite(write) };
  }

  const { port, term } = election.victory;
  const isGrowing = cluster.now_us < election.victory.at_us + ELECTION_AFTERMATH_US;
  const steps = electionSteps(election);
  return { title: `How ${port} won term ${term}`, lifelines: ports, steps, isGrowing };
}

function renderReplayOffer(subject) {
  const button = byId("open-replay");
  button.hidden = subject === null;
  setText(button, subject?.write ? "Replay the write" : "Replay the election");
  setButtonAction(button, () => openReplay(subject));
}

function openReplay(subject) {
  const recording = createRecording(subject);
  replay = { subject, recording, openedAtUs: cluster.now_us, isPlaying: true, drawnVersion: "" };
  goToStep(0);

  // The button that was pressed is hidden now. In the panel, the arrow keys step through the replay.
  byId("replay").focus({ preventScroll: true });
  scrollToResult();
}

function returnToPresent() {
  if (replay !== null) {
    replay = null;
    render();
  }
}

/** Adds the steps that have arrived, plays the next one if it is due, and ends the replay at a fault. */
function updateReplay() {
  if (replay === null) {
    return;
  }
  if (faultEvents().some(event => event.at_us > replay.openedAtUs)) {
    returnToPresent();
    return;
  }

  const { subject, stepIndex } = replay;
  const hasNewEvents = cluster.events.length > 0;
  const mayHaveChanged = hasNewEvents || replay.recording.isGrowing;
  if (mayHaveChanged && events.includes(subject.write ?? subject.election.start)) {
    replay.recording = createRecording(subject);
    selectStep(stepIndex);
  }

  const { steps } = replay.recording;
  const isDue = performance.now() - replay.stepShownAt > stepDurationMs(steps, replay.stepIndex);
  if (replay.isPlaying && isDue && stepIndex < steps.length - 1) {
    goToStep(stepIndex + 1);
  }
}

function stepDurationMs(steps, index) {
  const { label, sentence, event } = steps[index];
  const isRepeat = steps.slice(0, index).some(step => step.label === label && step.event?.rpc === event?.rpc);
  return isRepeat ? REPEATED_STEP_MS : STEP_BASE_MS + STEP_MS_PER_CHARACTER * sentence.length;
}

function selectStep(index) {
  const { steps } = replay.recording;
  replay.stepIndex = Math.max(0, Math.min(index, steps.length - 1));
  replay.moment = momentAfter(steps.slice(0, replay.stepIndex + 1), replay.recording);
}

function goToStep(index) {
  selectStep(index);
  replay.stepShownAt = performance.now();
  render();

  animateMessage();
  const frame = byId("diagram-frame");
  frame.scrollTop = (replay.stepIndex + 1) * STEP_HEIGHT - frame.clientHeight * 0.7;
}

/** Returns the step that is being replayed, or null in the present. */
function currentStep() {
  return replay?.recording.steps[replay.stepIndex] ?? null;
}

function renderReplay() {
  const step = currentStep();
  drawMessage(step);
  if (step === null) {
    return;
  }

  const { recording, stepIndex, isPlaying } = replay;
  const { steps } = recording;
  const version = `${lastEventNumber} ${byId("diagram-frame").clientWidth}`;
  if (version !== replay.drawnVersion) {
    replay.drawnVersion = version;
    drawDiagram(recording, stepByHand);
  }
  for (const [index, row] of [...byId("steps").children].entries()) {
    row.classList.toggle("current", index === stepIndex);
    row.classList.toggle("future", index > stepIndex);
  }

  setText(byId("replay-title"), recording.title);
  const total = recording.isGrowing ? "" : ` of ${steps.length}`;
  setText(byId("step-number"), `Replay, step ${stepIndex + 1}${total}`);
  setText(byId("sentence"), step.remark ? `${step.sentence} ${step.remark}` : step.sentence);
  setText(byId("past-time"), formatStepTime(step.at_us - steps[0].at_us));

  const isAtEnd = stepIndex === steps.length - 1;
  const playLabel = isPlaying ? "Stop" : "Play";
  setText(byId("play"), isAtEnd ? "Again" : playLabel);

  // When there is nothing more to see, the way out takes the place of Next, and its focus.
  const isFinished = isAtEnd && !recording.isGrowing;
  if (isFinished && document.activeElement === byId("step-forward")) {
    byId("close-replay").focus({ preventScroll: true });
  }
  byId("step-forward").hidden = isFinished;
  byId("close-replay").classList.toggle("primary", isFinished);
  setText(byId("close-replay"), isFinished ? "Continue" : "Close");
}

function stepByHand(index) {
  replay.isPlaying = false;
  goToStep(index);
}

function togglePlayback() {
  const isAtEnd = replay.stepIndex === replay.recording.steps.length - 1;
  replay.isPlaying = isAtEnd || !replay.isPlaying;
  goToStep(isAtEnd ? 0 : replay.stepIndex);
}

function closeReplay() {
  returnToPresent();
  byId("guide-action").focus({ preventScroll: true });
}

function initReplay() {
  byId("step-back").onclick = () => stepByHand(replay.stepIndex - 1);
  byId("step-forward").onclick = () => stepByHand(replay.stepIndex + 1);
  byId("play").onclick = togglePlayback;
  byId("close-replay").onclick = closeReplay;

  document.onkeydown = event => {
    if (replay === null || event.altKey || event.metaKey) {
      return;
    }

    const offset = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (offset !== undefined) {
      stepByHand(replay.stepIndex + offset);
    } else if (event.key === "Escape") {
      closeReplay();
    }
  };
}
