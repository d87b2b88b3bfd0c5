// The inspector, which shows the nodes' records of the current key side by side.
//
// Nodes that have the same version share a card. So the cards also compare what the table cannot: a key that
// is too long for it. They give no verdict, because records that are read a moment apart can be unequal
// although nothing is wrong (see copies.js).
//
// A record comes from `/records/<key>`, which reads one node's store without consulting any other:
//
// - `time` and `origin` are its version, as 16 hexadecimal digits each.
// - `value_hex` is the start of the value, or null for a tombstone. `value_bytes` is the full length.
// - `end_ms` is the Unix time at which the value expires, or null.

const TIME_HEX_DIGITS = 16;

/** In eventual mode, `time` is a hybrid logical clock: `milliseconds << CLOCK_COUNTER_BITS | fraction`. */
const CLOCK_COUNTER_BITS = 16n;

/** In eventual mode, this bit of `origin` marks a change of the expiry. The other bits then name no node. */
const TOUCH_FLAG = 1n << 63n;

/** In Raft mode, `time` is `log index << RECORD_NUMBER_BITS | number of the record in that entry`. */
const RECORD_NUMBER_BITS = 20n;

/** Matches spaces, or one joiner, after the last visible character. An emoji may end in U+FE0F. */
const TRAILING_SEPARATOR = /(?<=[^\s\p{Cc}\p{Default_Ignorable_Code_Point}]\ufe0f?)( +|\u200c|\u200d)$/u;

/** The key that the inspector is showing, for noticing when `inspectedKey()` changes. */
let lastInspectedKey = null;

/** Fetches the current key's records at once. If the key has changed, drops those of the old key. */
function refreshInspector() {
  if (inspectedKey() !== lastInspectedKey) {
    lastInspectedKey = inspectedKey();
    for (const node of nodes) {
      node.record = undefined;
    }
    updateUrlHash();
  }
  pollAllNodesNow();
}

/** Returns the reachable nodes that have been asked for the current key, whether they have it or not. */
function inspectedNodes() {
  return reachableNodes().filter(node => node.record !== undefined && node.recordKey === inspectedKey());
}

/**
 * Returns a record's version as a string of fixed width, so that a later version compares as greater.
 * No record at all has the version "", which comes before every other.
 */
function versionOf(record) {
  return record ? record.time + record.origin : "";
}

/** Whether there is a record, and it is a value rather than a tombstone. */
function isLiveRecord(record) {
  return Boolean(record) && record.value_hex !== null;
}

/** Formats a record's value in `format`, which is "text" or "hex". */
function formatValue(record, format) {
  if (!record) {
    return "nothing";
  }
  if (!isLiveRecord(record)) {
    // An expired value turns into a tombstone too.
    return "deleted or expired";
  }

  const hexBytes = record.value_hex.match(/../g) ?? [];
  const ellipsis = isCutShort(record) ? " …" : "";
  if (format === "hex") {
    return hexBytes.join(" ") + ellipsis;
  }

  const bytes = Uint8Array.from(hexBytes, hex => Number.parseInt(hex, 16));
  // With `stream`, a character that was cut in two is left out.
  let text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes, { stream: isCutShort(record) });
  if (isCutShort(record)) {
    // The cut fell between two words, or inside an emoji. An escape would suggest a stray character.
    text = text.replace(TRAILING_SEPARATOR, "");
  }
  return escapeInvisible(text + ellipsis, "\n\t");
}

function renderInspector() {
  const inspected = inspectedNodes();
  syncChildren(byId("records"), groupByVersion(inspected), {
    keyOf: group => idOf(group[0]),
    create: createRecordCard,
    update: updateRecordCard,
  });
  setText(byId("agreement"), explainCards(inspected));
}

/** Returns the note above the cards, which is usually empty. */
function explainCards(inspected) {
  if (inspected.length === 0) {
    return currentKey() === "" ? "Choose or type a key." : "No record of this key has been read.";
  }

  // A busy key's cards change all the time, whether or not its writes reach the other nodes.
  const { isBusy, verdict } = comparisonOf(currentKey());
  return isBusy && verdict === "differs" ? "Writes go on while the copies differ." : "";
}

/** Returns an array of nodes for each version, because the nodes that have the same record share a card. */
function groupByVersion(inspected) {
  const groups = new Map();
  for (const node of inspected) {
    const version = versionOf(node.record);
    groups.set(version, [...(groups.get(version) ?? []), node]);
  }
  return [...groups.values()];
}

function createRecordCard(parent) {
  const card = appendElement(parent, "li");
  appendElement(card, "b");
  appendElement(card, "pre", { translate: "no" });
  appendElement(card, "span", { class: "soft" });
  appendElement(card, "span", { class: "soft" });
  appendElement(card, "span", { class: "soft" });
  return card;
}

function updateRecordCard(card, group) {
  const [names, value, version, expiry, size] = card.children;
  const { record } = group[0];

  setText(names, formatList(group.map(nameOf)));
  setStoredText(value, formatValue(record, byId("value-format").value));
  setText(version, record ? describeVersion(record) : "");

  if (isLiveRecord(record)) {
    setText(expiry, describeExpiry(record));
    setText(size, formatCount(record.value_bytes, "byte"));
  } else {
    setText(expiry, "");
    setText(size, record ? "a tombstone" : "");
  }
}

/** Describes a version: its log entry and term in Raft mode, otherwise when and where it was written. */
function describeVersion(record) {
  // Both halves of a version have 64 bits, which is more than a `Number` holds exactly.
  if (isRaftMode()) {
    const index = BigInt(`0x${record.time}`) >> RECORD_NUMBER_BITS;
    const term = BigInt(`0x${record.origin}`);
    return `entry ${index}, term ${term}`;
  }

  if (BigInt(`0x${record.origin}`) & TOUCH_FLAG) {
    return `written at ${formatTimestamp(versionOf(record))}, expiry changed since`;
  }

  // The origin is the writer's run id, which matches no node once the writer has restarted.
  const writer = nodes.find(node => node.status?.run_id === record.origin);
  const writerName = writer ? nameOf(writer) : "a node that has restarted or is out of reach";
  return `written on ${writerName} at ${formatTimestamp(versionOf(record))}`;
}

/** Formats the time of a version in eventual mode, down to microseconds: "14:05:09.271828". */
function formatTimestamp(version) {
  // The version is "" if its record could not be read. `BigInt` accepts "0x0", but throws on "0x".
  const time = BigInt(`0x0${version.slice(0, TIME_HEX_DIGITS)}`);
  const unixMs = Number(time >> CLOCK_COUNTER_BITS);
  const unixMicros = (time * 1000n) >> CLOCK_COUNTER_BITS;

  const microseconds = String(unixMicros % 1_000_000n).padStart(6, "0");
  return `${formatTime(unixMs)}.${microseconds}`;
}

function describeExpiry(record) {
  if (record.end_ms === null) {
    return "never expires";
  }
  const verb = record.end_ms < Date.now() ? "expired" : "expires";
  return `${verb} ${formatTime(record.end_ms)}`;
}

function initInspector() {
  byId("value-format").addEventListener("change", renderInspector);
}
