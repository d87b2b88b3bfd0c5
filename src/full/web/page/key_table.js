// The table of keys: a row for each key, and a column below each node's card. See also copies.js.
//
// The rows scroll in a box of fixed height, so that nothing around it moves when keys come or go.

// @ts-check

const VERDICT_LABELS = { same: "✓ same", differs: "≠ differs", changing: "↻ changing", unknown: "" };

/** A cell lights up when its node has a new version. */
const FLASH_COLOUR = "color-mix(in srgb, var(--term2) 25%, var(--card))";
const FLASH_MS = 1500;

/** The body of the table, which is also the box that scrolls. */
const keyRows = /** @type {HTMLTableSectionElement} */ (byId("keys"));

function renderKeyTable(keys) {
  // Only a screen reader gets these headings. On the screen, the nodes' cards stand for them.
  syncChildren(byId("key-columns"), ["Key", ...nodes.map(nameOf), "Comparison"], {
    keyOf: name => name,
    create: (parent, name) => appendElement(parent, "th", { scope: "col" }, name),
  });
  syncChildren(keyRows, keys, { keyOf: key => key.encoded, create: createKeyRow, update: updateKeyRow });

  // A node that is not ready may have yet to load or receive its keys, and would refuse the suggested write.
  const isListEmpty = keys.length === 0 && keyList.prefix === "" && !keyList.isOutdated;
  const areNodesEmpty = reachableNodes().every(({ status }) => isReady(status) && status.db_keys === 0);
  byId("no-keys").hidden = !(isListEmpty && areNodesEmpty);
  setText(byId("first-write"), `${clientCommand(localNode)} PUT name Dylan`);
}

/** Returns the percent-encoded keys whose rows are at least partly inside the box. */
function keysInView() {
  const top = keyRows.scrollTop;
  const bottom = top + keyRows.clientHeight;
  const rows = [...keyRows.rows].filter(row => bottomOf(row) > top && row.offsetTop < bottom);
  return rows.map(row => row.dataset.key);
}

function bottomOf(row) {
  return row.offsetTop + row.offsetHeight;
}

/** Unlike `scrollIntoView`, this never scrolls the window, or a row that has just been clicked. */
function scrollToRow(index) {
  const row = keyRows.rows[index];
  const top = keyRows.scrollTop;
  const isWhollyInView = row.offsetTop >= top && bottomOf(row) <= top + keyRows.clientHeight;
  if (!isWhollyInView && !row.matches(":hover")) {
    keyRows.scrollTop = row.offsetTop;
  }
}

function createKeyRow(parent, key) {
  const row = appendElement(parent, "tr");
  const heading = appendElement(row, "th", { scope: "row", title: key.label, translate: "no" });
  const button = appendElement(heading, "button", { type: "button" });
  button.classList.toggle("escaped", !key.isPlainText);
  setStoredText(appendElement(button, "span"), key.label);
  appendElement(row, "td", { class: "verdict" });

  // A click on a copy does not select its node. In a partition, a look at the other side's copy would
  // otherwise send the next Put, Delete or Undo to that side.
  row.addEventListener("click", event => {
    // Dragging over a value, to copy it, also ends in a click.
    const hasSelectedText = !getSelection().isCollapsed && row.contains(getSelection().anchorNode);
    if (button.contains(event.target) || !hasSelectedText) {
      selectKey(key);
      scrollToEditor();
    }
  });
  return row;
}

/** On a narrow screen, the editor is below the table, so a click on a key would seem to do nothing. */
function scrollToEditor() {
  const tableBottom = byId("data").getBoundingClientRect().bottom;
  if (byId("editor").getBoundingClientRect().top > tableBottom) {
    byId("editor").scrollIntoView({ block: "nearest" });
  }
}

function updateKeyRow(row, key) {
  // The copies lie between the key and the verdict.
  const cellCount = nodes.length + 2;
  while (row.cells.length < cellCount) {
    row.insertCell(1);
  }
  while (row.cells.length > cellCount) {
    row.deleteCell(1);
  }

  const comparison = comparisonOf(key.encoded);
  const isOpen = key.encoded === selectedKey?.encoded;
  row.className = comparison.verdict;
  row.querySelector("button").setAttribute("aria-current", isOpen);
  setText(row.lastChild, describeVerdict(comparison));

  for (const [index, node] of nodes.entries()) {
    const cell = row.cells[index + 1];
    updateCopyCell(cell, key, copyOnNode(comparison, node), comparison);
    cell.classList.toggle("open", isOpen && node === selectedNode());
  }
}

function describeVerdict({ verdict, copies }) {
  if (verdict === "partly") {
    return `same on ${copies.length}`;
  }

  const difference = verdict === "differs" ? findHiddenDifference(copies) : null;
  return difference === null ? VERDICT_LABELS[verdict] : `${VERDICT_LABELS.differs} in\u00a0${difference}`;
}

/** Names what differs between copies that look alike. Returns null if they do not, or if it is unknown. */
function findHiddenDifference(copies) {
  const lookAlike = copies.every(copy => copy.hasValue) && haveSameField(copies, "value_hex");
  if (!lookAlike) {
    return null;
  }
  if (!haveSameField(copies, "value_bytes")) {
    return "length";
  }

  // The values may differ in the part that was not read.
  if (isCutShort(copies[0].record)) {
    return null;
  }
  return haveSameField(copies, "end_ms") ? "version" : "expiry";
}

function haveSameField(copies, field) {
  return copies.every(copy => copy.record[field] === copies[0].record[field]);
}

/** Whether a record has only the start of its value. */
function isCutShort(record) {
  return record.value_hex.length / 2 < record.value_bytes;
}

/** `copy` is undefined if the last round did not get the key from this cell's node. */
function updateCopyCell(cell, key, copy, comparison) {
  const isDivergent = copy !== undefined && isOutdated(copy, comparison);
  const placeholder = describePlaceholder(key, copy, comparison);

  // Rebuilding an unchanged cell would lose the user's selection of its text.
  const shown = `${copy?.version} ${placeholder} ${isDivergent}`;
  if (cell.dataset.shown === shown) {
    return;
  }
  cell.dataset.shown = shown;

  cell.className = "copy";
  cell.classList.toggle("divergent", isDivergent);
  cell.classList.toggle("unread", copy === undefined && placeholder !== "");

  const text = copy?.hasValue ? formatValue(copy.record, "text").replace(/[\n\t]/g, escapeChar) : "";
  cell.replaceChildren();
  if (text === "") {
    appendElement(cell, "em", {}, placeholder);
  } else {
    appendValue(cell, text);
  }

  if (isDivergent && copy.record !== null) {
    appendElement(cell, "small", { class: "older" }, "older");
  } else if (copy?.hasValue && isCutShort(copy.record)) {
    appendElement(cell, "small", { class: "length" }, formatBytes(copy.record.value_bytes));
  }

  if (copy?.record && (comparison.isNew || copy.hasChanged)) {
    flashOnce(cell, copy.version);
  }
}

/** Everyday words that CSS accepts as colours, although a reader would not. */
const NOT_A_COLOUR = /^(background|canvas|field|highlight|mark|menu|window|inherit|initial|revert|unset)$/i;

/** A value such as "red", as in the experiments, gets a swatch. */
function appendValue(cell, text) {
  if (/^#?\w+$/.test(text) && CSS.supports("color", text) && !NOT_A_COLOUR.test(text)) {
    const swatch = appendElement(cell, "i", { class: "swatch" });
    swatch.style.background = text;
  }
  setStoredText(appendElement(cell, "code", { title: text, translate: "no" }), text);
}

function flashOnce(cell, version) {
  if (cell.dataset.flashed === version || matchMedia("(prefers-reduced-motion: reduce)").matches) {
    return;
  }
  cell.dataset.flashed = version;
  cell.animate([{ backgroundColor: FLASH_COLOUR, offset: 0 }], { duration: FLASH_MS, easing: "ease-in" });
}

/** Returns the words that a cell shows if it has no text of a value. */
function describePlaceholder(key, copy, comparison) {
  // A row that is out of view has not been read.
  if (comparison === NO_COMPARISON) {
    return canPreview(key.encoded) ? "" : "key too long";
  }
  if (copy === undefined) {
    return "unknown";
  }
  if (copy.record === null) {
    return "no copy";
  }
  if (copy.hasValue) {
    return "empty";
  }

  // An expired value turns into a tombstone after a while.
  return isLiveRecord(copy.record) ? "expired" : "deleted or expired";
}
