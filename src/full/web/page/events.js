// The recent log lines of all nodes, merged into one list with the newest first.
//
// Each line has the time of its own node's clock. If clocks are skewed, an effect on one node can
// appear to come before its cause on another.

const EVENTS_SHOWN_MAX = 300;

/** A node id as it appears in the log. */
const NODE_ID_PATTERN = /\b[0-9a-f]{16}\b/g;

function renderEvents() {
  const events = [];
  for (const node of nodes) {
    for (const event of node.events) {
      events.push({ ...event, node });
    }
  }
  events.sort((a, b) => b.time_ms - a.time_ms || b.number - a.number);

  syncChildren(byId("events"), events.slice(0, EVENTS_SHOWN_MAX), {
    // Event numbers start over when a node restarts, so the key includes the time.
    keyOf: event => `${idOf(event.node)} ${event.number} ${event.time_ms}`,
    create: createEventItem,
    update: updateEventItem,
  });
}

function createEventItem(parent, event) {
  const item = appendElement(parent, "li");
  appendElement(item, "time");
  item.append(" ");
  appendElement(item, "b", {}, nameOf(event.node));
  appendElement(item, "span");
  return item;
}

function updateEventItem(item, event) {
  item.className = event.level;
  setText(item.firstChild, formatTime(event.time_ms));
  setText(item.lastChild, replaceIdsWithAddresses(event.text));
}

/** The log names some members by id, while the rest of the page names them by address. */
function replaceIdsWithAddresses(text) {
  const replaced = text.replace(NODE_ID_PATTERN, id => {
    const node = findNode(id);
    return node ? addressOf(node) : id;
  });

  // A line that gave both the id and the address now says "host:port (host:port)". Keep one.
  return replaced.replace(/(\S+) \(\1\)/g, "$1");
}
