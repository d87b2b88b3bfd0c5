// A row for each node, with its card. The card has buttons in the present, and votes in a replay.
//
// A button changes its label instead of being replaced, and is never `disabled`. Either would take the
// keyboard focus away from the user who has just pressed it.

/** A leader sends a heartbeat every 100 ms. A follower's timer changes colour after this long without. */
const HEARTBEAT_LATE_US = 300_000;

/** The most characters of the counter that a card has room for. */
const COUNT_LENGTH_MAX = 6;

/** Draws a moment (see moment.js). In the past, `step` is the one that is being replayed. */
function renderNodes({ nodes }, step) {
  syncChildren(byId("nodes"), nodes, {
    keyOf: node => node.port,
    create: createNodeRow,
    update: (row, node) => updateNodeRow(row, node, step),
  });
}

function createNodeRow(parent, { port, address }) {
  const row = appendElement(parent, "li", { id: `node-${port}` });

  const card = appendElement(row, "div", { class: "card" });
  const heading = appendElement(card, "h3");
  const page = `http://${address}/`;
  appendElement(heading, "a", { href: page, target: "_blank" }, port);
  appendElement(heading, "span", { class: "term" });
  appendElement(heading, "span", { class: "role" });

  const count = appendElement(card, "p", { class: "count" });
  appendElement(count, "b");
  appendElement(count, "span", { class: "note" }, "its counter");

  const copy = appendElement(card, "div", { class: "copy eventual" });
  appendElement(copy, "span", { class: "note" });
  appendElement(appendElement(copy, "div", { class: "bar" }), "div");

  const timer = appendElement(card, "div", { class: "timer note raft present" });
  appendElement(timer, "span");
  appendElement(appendElement(timer, "div", { class: "track" }), "div");
  appendElement(timer, "b");

  const requests = appendElement(card, "div", { class: "requests note present", "aria-hidden": "true" });
  appendElement(requests, "span", {}, "writes");
  appendElement(requests, "div", { class: "attempts" });

  appendElement(card, "p", { class: "activity past" });
  createPastState(card);

  const buttons = appendElement(card, "div", { class: "buttons present" });
  for (const name of ["kill", "pause", "cut"]) {
    appendElement(buttons, "button", { type: "button", class: name });
  }

  const data = appendElement(row, "div", { class: "data" });
  appendElement(data, "ol", { class: "log raft", role: "group" });
  appendElement(data, "p", { class: "caption note" });
  return row;
}

function updateNodeRow(row, node, step) {
  const role = describeRole(node);
  const colour = node.raft ? termClass(node.raft.term) : "";
  row.className = `node ${colour} ${isResponding(node) ? "" : "silent"}`;
  row.dataset.role = role;

  setText(row.querySelector(".role"), role);
  setText(row.querySelector(".term"), node.raft ? `term ${node.raft.term}` : "");
  setText(row.querySelector(".caption"), step === null ? describeLastSeen(node) : node.progress ?? "");

  // A step that is not a message happens inside one node.
  const isActing = step?.port === node.port && step.toPort === undefined;
  row.classList.toggle("acting", isActing);
  setText(row.querySelector(".activity"), isActing ? step.label : "");
  updatePastState(row.querySelector(".past-state"), node);

  const count = step === null ? findPresentCount(node) : node.count;
  setText(row.querySelector(".count b"), formatValue(count ?? "–", COUNT_LENGTH_MAX));

  // The link and the buttons act on the node as it is now.
  const liveNode = nodeAt(node.port);
  row.querySelector("a").title = `The keys and metrics of process ${liveNode.pid}`;
  updateTimer(row.querySelector(".timer"), liveNode);
  updateFaultButtons(row, liveNode);
}

/** Shows the election timer as the node has reported it, less the time that has passed since. */
function updateTimer(element, node) {
  const [label, track, remaining] = element.children;
  const timer = isResponding(node) ? node.raft?.timer : null;

  track.hidden = !timer;
  remaining.hidden = !timer;
  if (!timer) {
    const isLeading = isResponding(node) && node.raft?.role === "leader";
    setText(label, isLeading ? "sends heartbeats" : "");
    return;
  }

  const remainingMs = Math.max(0, timer.remaining_ms - node.report_age_ms);
  setText(label, "election timer");
  setText(remaining, `${(remainingMs / 1000).toFixed(1)} s`);
  track.firstElementChild.style.width = `${100 * remainingMs / Math.max(1, timer.length_ms)}%`;
  element.classList.toggle("unheard", timer.silence_us === null || timer.silence_us > HEARTBEAT_LATE_US);
}

function updateFaultButtons(row, node) {
  const { port } = node;
  const [killButton, pauseButton, cutButton] = row.querySelectorAll("button");

  const killLabel = isDown(node) ? "Restart" : "Kill";
  updateButton(killButton, killLabel, port, () => actOnNode(port, killLabel.toLowerCase()));
  killButton.classList.toggle("repair", isDown(node));

  const pauseLabel = node.process === "paused" ? "Resume" : "Pause";
  const togglePause = () => actOnNode(port, pauseLabel.toLowerCase());
  updateButton(pauseButton, pauseLabel, port, isDown(node) ? null : togglePause);
  pauseButton.classList.toggle("repair", node.process === "paused");

  const isIsolated = isCutOff(port);
  const toggleLinks = () => actOnAllLinks(port, isIsolated ? "heal" : "cut");
  updateButton(cutButton, isIsolated ? "Heal" : "Cut off", port, toggleLinks);
  cutButton.classList.toggle("repair", isIsolated);
}

/** Gives a button its label and its action. Without an action, the button is shown as unavailable. */
function updateButton(button, label, port, action) {
  setText(button, label);
  button.setAttribute("aria-label", `${label} ${port}`);
  button.setAttribute("aria-disabled", action === null);
  setButtonAction(button, action);
}

function describeRole(node) {
  if (node.process !== "running") {
    return node.process;
  }
  if (!isResponding(node)) {
    return "no reply";
  }
  return node.raft?.role ?? "running";
}

/** A node that does not report may have more than its row shows. */
function describeLastSeen(node) {
  if (isResponding(node)) {
    return "";
  }
  return "as last seen";
}

/** Returns the counter in a Raft node's store, or `undefined` if the supervisor could not read it. */
function findStoredCount({ record }) {
  if (record === undefined) {
    return undefined;
  }

  // `INCR` takes a missing key for 0.
  const hex = record?.value_hex ?? null;
  if (hex === null) {
    return "0";
  }
  return new TextDecoder().decode(Uint8Array.from(hex.match(/../g) ?? [], byte => Number.parseInt(byte, 16)));
}

function findPresentCount(node) {
  if (!isRaftMode()) {
    return cluster.counter.copies.find(copy => copy.port === node.port)?.count;
  }

  // A follower may have been polled after the leader, whose counter must not seem to lag. See `currentLog`.
  const log = currentLog(node);
  const laterWrite = log.entries?.findLast(({ index, key }) => {
    return key === cluster.counter.key && index > node.raft.commit_index && index <= log.commit_index;
  });
  return laterWrite === undefined ? findStoredCount(node) : laterWrite.value ?? "0";
}

/** Anyone can store any text in the counter, and the tooltip of its entry has the rest. */
function formatValue(value, lengthMax) {
  const text = String(value);
  return text.length > lengthMax ? `${text.slice(0, lengthMax - 1)}…` : text;
}

/** Shows what a node knew at a step of a replay. See ballots.js. */
function updatePastState(element, { timer, vote, tally }) {
  const [timerLine, voteLine, tallyLine] = element.children;

  timerLine.hidden = timer === undefined;
  timerLine.querySelector(".track").hidden = timer?.share === undefined;
  timerLine.querySelector(".track div").style.width = `${100 * (timer?.share ?? 0)}%`;
  setText(timerLine.querySelector("b"), timer?.text ?? "");

  voteLine.hidden = vote === undefined;
  setText(voteLine.querySelector("b"), vote ?? "");

  tallyLine.hidden = tally === undefined;
  if (tally !== undefined) {
    setText(tallyLine.firstElementChild, tally.name);
    setText(tallyLine.querySelector("b"), `${tally.ports.length} of ${cluster.nodes.length}`);
    for (const [position, seat] of [...tallyLine.querySelectorAll("i")].entries()) {
      seat.classList.toggle("taken", position < tally.ports.length);
    }
  }
}

function createPastState(card) {
  const state = appendElement(card, "div", { class: "past-state note past" });

  const timer = appendElement(state, "div", { class: "past-timer" });
  appendElement(timer, "span", {}, "timer");
  appendElement(appendElement(timer, "div", { class: "track" }), "div");
  appendElement(timer, "b");

  const vote = appendElement(state, "div", { class: "ballot" });
  appendElement(vote, "span", {}, "its vote");
  appendElement(vote, "b");

  const tally = appendElement(state, "div", { class: "tally" });
  appendElement(tally, "span");
  cluster.nodes.forEach(() => appendElement(tally, "i"));
  appendElement(tally, "b");
}
