// The logs of the nodes, one above the other, with each index in the same column. See also columns.js.
//
// An entry shows the value that it gives the counter, as "=42", and its term. Its index is above, as "#45".
// Two forked entries usually have different values, and always have different terms.

/** A longer index does not fit above its column, and keeps only its last digits. */
const INDEX_DIGITS_MAX = 5;

/** An entry with a longer label gets smaller letters. */
const LARGE_LABEL_LENGTH_MAX = 4;

const ENTRY_LABELS = { "write": "write", "no-op": "no-op", "membership": "setup" };

/**
 * The contents of entries, by index and term. A node describes only its latest entries, but two entries
 * with the same index and term are the same on every node (Log Matching).
 */
const knownEntries = new Map();

function renderPresentLogs() {
  const nodes = cluster.nodes.filter(node => node.raft).map(node => ({ ...node, raft: currentLog(node) }));
  if (nodes.length === 0) {
    return;
  }

  updatePin(nodes);
  const columns = chooseColumns(nodes, byId("axis").clientWidth, introduction?.firstIndex ?? 1);
  forgetEntriesOutside(columns);
  renderLogs(nodes, columns, pin?.isFork ? pin : null);
}

/** The past has one entry for each node: that of the write that is replayed, or else its last. */
function renderPastLogs({ nodes }, entry) {
  if (replay.subject.write) {
    rememberEntries(cluster.nodes, candidate => candidate.index === entry?.index);
    renderLogs(nodes, layOutColumns(entry === undefined ? [] : [entry.index]), null);
    return;
  }

  // The last entries have different indexes, so each shows its own.
  for (const node of nodes) {
    const index = node.raft.last_index;
    renderLog(node, [{ index, x: 0, label: formatIndex(shortenIndex(index)) }], null);
  }
}

function rememberEntries(nodes, isWanted = () => true) {
  for (const entry of nodes.flatMap(node => node.raft?.entries ?? []).filter(isWanted)) {
    const key = `${entry.index}/${entry.term}`;
    knownEntries.set(key, { ...knownEntries.get(key), ...entry });
  }
}

/** `fork` is the pin of a log that has forked, or null. */
function renderLogs(nodes, columns, fork) {
  rememberEntries(nodes);

  syncChildren(byId("axis"), columns.filter(column => !column.isGap), {
    keyOf: ({ index }) => index,
    create: (parent, { index }) => appendElement(parent, "span", {}, formatIndex(shortenIndex(index))),
    update: moveToColumn,
  });
  for (const node of nodes) {
    renderLog(node, columns, fork);
  }
}

/**
 * Returns a node's log. The nodes are polled at different moments, so a follower may have reported an
 * entry that is newer than the leader's report. Every entry of a term comes from that term's leader,
 * which never removes one. So the leader has that entry too, and has committed it if the follower has.
 */
function currentLog(node) {
  const log = { ...node.raft };
  if (log.role !== "leader" || !isResponding(node)) {
    return log;
  }

  for (const { raft: other } of otherNodes(node.port).filter(candidate => candidate.raft)) {
    const lastIndex = lastIndexOfTerm(other, log.term);
    const newer = other.entries.filter(entry => entry.term === log.term && entry.index > log.last_index);
    log.entries = [...log.entries, ...newer];
    log.last_index = Math.max(log.last_index, lastIndex);

    // A leader that is cut off does not know what its successor has committed.
    if (other.term === log.term) {
      log.commit_index = Math.max(log.commit_index, Math.min(other.commit_index, lastIndex));
    }
  }
  return log;
}

/** Returns the index of a log's last entry of `term`, or 0 if it has none. */
function lastIndexOfTerm(log, term) {
  // The terms are listed newest first.
  const position = log.terms.findIndex(run => run.term === term);
  if (position === -1) {
    return 0;
  }
  return position === 0 ? log.last_index : log.terms[position - 1].first_index - 1;
}

function forgetEntriesOutside(columns) {
  for (const [key, entry] of knownEntries) {
    // Any entry of a fork may get a column later, when its node has dropped it already.
    const isPinned = entry.index >= pin?.sharedIndex && entry.index <= pin.log.last_index;
    if (!isPinned && !columns.some(column => column.index === entry.index)) {
      knownEntries.delete(key);
    }
  }
}

/** Returns the term of the entry at `index`, or `undefined` if the node has none in memory. */
function termAt(raft, index) {
  if (index > raft.last_index) {
    return undefined;
  }
  return raft.terms.find(run => run.first_index <= index)?.term;
}

function renderLog({ port, raft }, columns, fork) {
  const log = byId(`node-${port}`).querySelector(".log");
  const summary = `Log of ${port}: ${raft.last_index} entries, committed up to ${raft.commit_index}`;
  log.setAttribute("aria-label", summary);

  const shown = columns.filter(({ index }) => termAt(raft, index) !== undefined);
  syncChildren(log, shown, {
    keyOf: ({ index, isGap }) => isGap ? `gap ${index}` : index,
    create: createCell,
    update: (cell, column) => {
      moveToColumn(cell, column);
      if (!column.isGap) {
        updateCell(cell, column, raft, fork?.port === port ? fork.log : raft);
        cell.classList.toggle("last-shared", column.index === fork?.sharedIndex);
        cell.setAttribute("aria-label", describeCell(cell));
      }
    },
  });
}

/** Puts into words all that a cell shows. */
function describeCell(cell) {
  const sentences = [cell.title];

  const dropped = cell.querySelector("del");
  if (!dropped.hidden) {
    sentences.push(dropped.title);
  }
  if (cell.classList.contains("last-shared")) {
    sentences.push("The logs forked after this entry");
  }
  return sentences.join(". ");
}

function moveToColumn(element, { x }) {
  element.style.translate = `${x}px`;
}

/** A cell is a small picture, so a screen reader gets its label in place of text such as "=42". */
function createCell(parent, { isGap }) {
  if (isGap) {
    return appendElement(parent, "li", { class: "gap", role: "img", "aria-label": "Entries left out" }, "…");
  }

  const cell = appendElement(parent, "li", { role: "img" });
  appendElement(cell, "b");
  appendElement(cell, "small");
  const dropped = appendElement(cell, "del");
  appendElement(dropped, "b");
  appendElement(dropped, "small");
  appendElement(dropped, "small", {}, "dropped");
  return cell;
}

/** Where `earlierLog` has a different entry, the node has dropped that one, and it is shown below. */
function updateCell(cell, { index, label: ownLabel }, log, earlierLog) {
  const [label, termLabel, dropped] = cell.children;
  const term = termAt(log, index);
  const isCommitted = index <= log.commit_index;
  const entry = knownEntries.get(`${index}/${term}`);

  const state = isCommitted ? "committed" : "not committed";
  cell.className = `entry ${termClass(term)} ${isCommitted ? "committed" : ""}`;
  cell.classList.toggle("jump", ownLabel === undefined && hasCounterJumped(log, index));
  cell.dataset.kind = ownLabel === undefined ? entry?.kind ?? "" : "";
  cell.title = `Entry ${index}, term ${term}, ${state}${describeContents(entry)}`;
  setEntryLabel(label, ownLabel ?? describeEntry(entry));
  setText(termLabel, `term ${term}`);

  const earlierTerm = termAt(earlierLog, index) ?? term;
  dropped.hidden = earlierTerm === term;
  dropped.className = termClass(earlierTerm);
  setText(dropped.children[1], `term ${earlierTerm}`);
  dropped.title = `Dropped: entry ${index} of term ${earlierTerm}`;
  setEntryLabel(dropped.firstChild, describeEntry(knownEntries.get(`${index}/${earlierTerm}`)));
}

/**
 * Whether an entry shows that writes have shared one: its value has overtaken its index, or it raises the
 * counter by more than 1. The write before it may be behind a no-op.
 */
function hasCounterJumped(log, index) {
  const entryAt = position => knownEntries.get(`${position}/${termAt(log, position)}`);
  const previous = entryAt(index - 1)?.kind === "no-op" ? entryAt(index - 2) : entryAt(index - 1);
  const value = Number(entryAt(index)?.value);
  return value > index || value - Number(previous?.value) > 1;
}

function describeEntry(entry) {
  if (entry?.key === cluster.counter.key && entry.value !== null) {
    return `=${formatValue(entry.value, INDEX_DIGITS_MAX)}`;
  }
  return ENTRY_LABELS[entry?.kind] ?? "entry";
}

function setEntryLabel(element, text) {
  setText(element, text);
  element.classList.toggle("long", text.length > LARGE_LABEL_LENGTH_MAX);
}

/** Returns the end of an entry's tooltip. */
function describeContents(entry) {
  if (entry?.key === undefined) {
    return "";
  }

  const key = escapeKey(entry.key);
  return entry.value === null ? `: deletes ${key}` : `: ${key} = ${escapeInvisible(entry.value)}`;
}

function shortenIndex(index) {
  const digits = String(index);
  return digits.length > INDEX_DIGITS_MAX ? `…${digits.slice(2 - INDEX_DIGITS_MAX)}` : digits;
}
