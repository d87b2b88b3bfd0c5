// The lines of text below the editor's form.
//
// With a single line, the response to a Get would replace the news that another key's write has failed. So
// there is a *status*, which is about the key in the form, and a *report* for each write, which names its
// key. A failure is shown until the next write of its key starts. Once it has been shown for
// `FAILURE_SHOWN_MIN_MS`, any other Get, New or write dismisses it too.

// @ts-check

/** A failure may appear just before the user's next click, which must not dismiss it unread. */
const FAILURE_SHOWN_MIN_MS = 10_000;

/** A longer key is shortened in a message, in a question and on a button. */
const QUOTED_KEY_CHARS_MAX = 80;

/** If the status has the `deadline` of a value, its line ends with a countdown. */
let editorStatus = { text: "", severity: "", deadline: null };

/** Each report is `{ kind, key, text, severity, shownUntil }`. A failure adds `outcome` and `status`. */
const writeReports = new Set();

/** Long keys often differ only at the end, so this leaves out the middle. */
function quoteKey({ label }) {
  const chars = [...label];
  if (chars.length <= QUOTED_KEY_CHARS_MAX) {
    return `“${label}”`;
  }

  const half = QUOTED_KEY_CHARS_MAX / 2;
  return `“${chars.slice(0, half).join("")}…${chars.slice(-half).join("")}”`;
}

function showStatus(text, severity = "", deadline = null) {
  editorStatus = { text, severity, deadline };
  renderEditorMessages();
}

/** Shows that a write is running, and returns its report. A new attempt replaces the key's failures. */
function startReport(kind, key) {
  dismissFailures(report => isSameKey(report.key, key));
  if (isCurrentKey(key)) {
    showStatus("");
  }
  dismissOldReports();

  const text = `${kind.running} ${quoteKey(key)} …`;
  const report = { kind, key, text, severity: "", shownUntil: Infinity };
  writeReports.add(report);
  renderEditorMessages();
  return report;
}

function reportFailure(report, error) {
  const { kind, key } = report;
  const outcome = error instanceof UnknownOutcomeError
    ? `${kind.running} ${quoteKey(key)} may have failed`
    : `${kind.failed} ${quoteKey(key)}`;
  const text = `${outcome}: ${error.message}`;

  // The user will add the missing key and try again. A report would outlast that write, because it is
  // another key's. The status ends as soon as the key changes.
  if (key.encoded === "") {
    writeReports.delete(report);
    showStatus(text, "bad");
    return;
  }

  report.text = text;
  report.outcome = outcome;
  report.status = error.status;
  report.severity = "bad";
  report.shownUntil = performance.now() + FAILURE_SHOWN_MIN_MS;
  renderEditorMessages();
}

/** `deadline` is that of the value which the key has now, or null. */
function reportSuccess(report, message, deadline) {
  const { kind, key } = report;

  // This write may have waited for one that failed. "Stored" and "Could not store" would then contradict
  // each other.
  for (const earlier of writeReports) {
    if (earlier.severity === "bad" && earlier.kind === kind && isSameKey(earlier.key, key)) {
      earlier.text += ". A later attempt succeeded.";
      earlier.severity = "";
      earlier.shownUntil = 0;
    }
  }

  if (isCurrentKey(key)) {
    writeReports.delete(report);

    // A countdown continues the sentence.
    const fullStop = deadline === null ? "." : "";
    showStatus(message ?? kind.done + fullStop, "", deadline);
  } else {
    report.text = message ?? `${kind.done} ${quoteKey(key)}.`;
    report.shownUntil = 0;
  }
  renderEditorMessages();
}

/** A node that refuses a write says how to make it ready. That advice can do harm once the node is ready. */
function dropAdviceFromFailures() {
  for (const report of writeReports) {
    if (report.severity === "bad" && report.status === UNAVAILABLE) {
      report.text = `${report.outcome}: the node was not ready at that time`;
    }
  }
}

function dismissFailures(matches) {
  for (const report of writeReports) {
    if (report.severity === "bad" && matches(report)) {
      writeReports.delete(report);
    }
  }
  renderEditorMessages();
}

/** Makes room for the user's next action. */
function dismissOldReports() {
  for (const report of writeReports) {
    if (report.shownUntil < performance.now()) {
      writeReports.delete(report);
    }
  }
  renderEditorMessages();
}

/** Lines are keyed by their text, so a screen reader announces each one only when it appears. */
function renderEditorMessages() {
  const linesByText = new Map();
  for (const line of [editorStatus, ...writeReports]) {
    if (line.text !== "") {
      linesByText.set(line.text, line);
    }
  }

  syncChildren(byId("editor-message"), [...linesByText.values()], {
    keyOf: line => line.text,
    create: createMessageLine,
    update: (element, line) => setText(element.lastChild, describeCountdown(line.deadline ?? null)),
  });
}

/** The countdown has `aria-live="off"`, so a screen reader does not announce it every second. */
function createMessageLine(parent, { text, severity }) {
  const element = appendElement(parent, "p", { class: severity }, text);
  appendElement(element, "span", { "aria-live": "off" });
  return element;
}

function describeCountdown(deadline) {
  if (deadline === null) {
    return "";
  }
  return hasPassed(deadline) ? ", expired" : `, expires in ${formatNumber(secondsUntil(deadline))} s`;
}
