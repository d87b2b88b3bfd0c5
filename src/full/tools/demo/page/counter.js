// The counter, and what became of the clients' requests. The supervisor does the counting: see
// receipts.rs and lineage.rs.

/** If the last audit is older than this, the page says that the number of losses is out of date. */
const AUDIT_AGE_MAX_MS = 3000;

/** When the viewer asked for a single write that has not been sent yet, or null. */
let writeRequestedAtUs = null;

function renderCounter() {
  const { counter } = cluster;

  // A lab shows only its own writes. The cards have the counter, which includes the earlier ones.
  const isRaftLab = labRun !== null && isRaftMode();
  const outcomes = isRaftLab ? counter.lab : counter;
  byId("lab-writes").hidden = !isRaftLab;
  byId("total").hidden = isRaftLab;
  byId("counter").classList.toggle("only-losses", isSummaryOpen);

  setText(byId("value"), counter.value === undefined ? "–" : formatNumber(counter.value));
  for (const name of ["acknowledged", "unknown", "refused", "waiting"]) {
    setText(byId(name), formatNumber(outcomes[name]));
  }

  // These outcomes need no explaining until a fault has caused one.
  const hasHadTrouble = hasFaults() || outcomes.unknown + outcomes.refused > 0;
  byId("other-outcomes").hidden = !hasHadTrouble;
  setText(byId("surplus"), `${describeStart(counter)} ${describeSurplus(outcomes)}`.trim());

  // Before the first audit, the number of losses is not known.
  const isCurrent = counter.audit_age_ms < AUDIT_AGE_MAX_MS;
  const { count, label } = describeLosses(counter);
  setText(byId("lost-count"), counter.lost === undefined ? "–" : formatNumber(count));
  setText(byId("lost-label"), label);
  setText(byId("audit"), describeAudit(counter, isCurrent));

  const losses = byId("losses");
  losses.classList.toggle("bad", counter.lost > 0);
  losses.classList.toggle("good", counter.lost === 0 && isCurrent);

  renderClientButtons();
  for (const node of cluster.nodes) {
    renderAttempts(node);
    renderCopy(node);
  }
}

function renderClientButtons() {
  const isPaused = cluster.counter.is_paused;
  const isWriteWaiting = writeRequestedAtUs !== null;
  setText(byId("load"), describeLoad());
  byId("load").classList.toggle("paused", isPaused);

  const pauseButton = byId("pause-clients");
  setText(pauseButton, isPaused ? "Resume clients" : "Pause clients");
  setButtonAction(pauseButton, () => actOnClients(isPaused ? "resume" : "pause"));

  // Without a leader, the write goes to any node, and the replay shows how it fails.
  const target = findLeader() ?? cluster.nodes.find(isResponding);
  byId("send-write").setAttribute("aria-disabled", target === undefined || isWriteWaiting);
  setButtonAction(byId("send-write"), target && (() => sendOneWrite(target.port)));
}

/** Says how many writes with an unknown outcome the counter includes, or returns "". */
function describeSurplus({ stored_unknown: count = 0 }) {
  if (count === 0) {
    return "";
  }
  return `The counter includes ${formatCount(count, "write")} with an unknown outcome. A timeout does not `
    + "mean failure.";
}

/** Explains why the counter exceeds the acknowledgments after a restart with `--data-dir`, or returns "". */
function describeStart({ saved_count: count }) {
  return count === 0 ? "" : `The counter was at ${formatNumber(count)} when this demo first read it.`;
}

function describeLoad() {
  // The introduction explains these clients only in its last step.
  if (introduction !== null) {
    return "";
  }

  const { is_paused: isPaused, waiting } = cluster.counter;
  if (!isPaused) {
    return "The clients are writing.";
  }
  if (writeRequestedAtUs !== null && waiting > 0) {
    return `The clients are paused. Your write waits for ${formatCount(waiting, "earlier one")}.`;
  }
  return "The clients are paused.";
}

/** Other writes would blur the picture, so this pauses the clients if the user has not. */
async function sendOneWrite(port) {
  if (writeRequestedAtUs !== null) {
    return;
  }
  const requestedAtUs = cluster.now_us;
  writeRequestedAtUs = requestedAtUs;
  scrollToResult();

  const arePaused = await actOnClients("pause");
  if (writeRequestedAtUs !== requestedAtUs) {
    return;
  }

  const isSent = arePaused && await act(`/clients/write/${port}`);
  if (!isSent && writeRequestedAtUs === requestedAtUs) {
    forgetRequestedWrite();
  }
}

/** Stops waiting for the write, so that its replay cannot cover a lab that the viewer opens meanwhile. */
function forgetRequestedWrite() {
  writeRequestedAtUs = null;
}

/** Starts the replay of the viewer's write, as soon as the supervisor has sent it. */
function replayRequestedWrite() {
  const request = findLastWrite()?.request;
  if (writeRequestedAtUs !== null && request?.at_us > writeRequestedAtUs) {
    writeRequestedAtUs = null;
    openReplay({ write: request });
  }
}

/**
 * In eventual mode, each side of a cut keeps its own writes until the copies meet. Such losses are still to
 * come, and are the headline only until there are others.
 */
function describeLosses({ lost, still_to_lose: stillToLose }) {
  const count = lost - stillToLose;
  if (count === 0 && stillToLose > 0) {
    // The number assumes that the most complete copy survives. But the one with the last write does.
    return { count: stillToLose, label: "or more writes will be lost" };
  }
  return { count, label: `acknowledged ${count === 1 ? "write" : "writes"} lost` };
}

function describeAudit(counter, isCurrent) {
  if (counter.lost === undefined) {
    return "not checked yet";
  }
  if (!isCurrent) {
    return `no successful check for ${Math.round(counter.audit_age_ms / 1000)} s`;
  }
  if (counter.is_finished) {
    return "finished; restart the demo for more";
  }
  if (isRaftMode()) {
    // The audit cannot tell why an increment is missing, and a viewer would take it for a fault of Raft.
    return counter.lost === 0
      ? "in the whole run, checked against the data"
      : "in the whole run, including any that another client has overwritten";
  }
  if (counter.still_to_lose === 0) {
    return counter.lost === 0 ? "at least one copy has every write" : "missing from every copy";
  }
  if (counter.still_to_lose === counter.lost) {
    return "acknowledged, but only one copy can survive";
  }
  return `and ${formatNumber(counter.still_to_lose)} or more will be lost too`;
}

/** Draws a dot for each recent request to a node, with the newest on the right. */
function renderAttempts({ port }) {
  const attempts = cluster.counter.recent.filter(attempt => attempt.port === port).reverse();

  syncChildren(byId(`node-${port}`).querySelector(".attempts"), attempts, {
    keyOf: attempt => attempt.id,
    create: parent => appendElement(parent, "i"),
    update: (dot, attempt) => dot.setAttribute("class", attempt.outcome),
  });
}

/** In eventual mode, shows how complete a node's copy of the counter is. */
function renderCopy({ port }) {
  const copy = cluster.counter.copies.find(candidate => candidate.port === port);
  if (copy === undefined) {
    return;
  }

  const { acknowledged } = cluster.counter;
  const [note, bar] = byId(`node-${port}`).querySelector(".copy").children;
  setText(note, `has ${copy.included} of ${acknowledged} acknowledged`);
  bar.classList.toggle("incomplete", copy.included < acknowledged);
  bar.firstElementChild.style.width = `${acknowledged === 0 ? 100 : 100 * copy.included / acknowledged}%`;
}
