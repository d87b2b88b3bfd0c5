// The cluster diagram: a card for each node, above its column of keys, and an arc for each link.
//
// An *edge* is `{ key, from, to, link }`, and joins two nodes. Coordinates are percentages of the diagram's
// size.

/** The label for each link state. A state that is not listed is shown as it is. */
const LINK_STATE_LABELS = {
  // The style of the line says enough for these two.
  live: "",
  partitioned: "",
  connecting: "no connection",
};

/** How far the end of an arc can be from the middle of its card, as a fraction of a column's width. */
const ARC_INSET_MAX = 0.35;

/** The room that a key and its verdict need beside the copies, and that each copy needs then. */
const KEY_AND_VERDICT_PIXELS = 284;
const COPY_PIXELS = 120;

/** A longer name of a node needs a smaller font on its card, and more room among the metrics. */
const SHORT_NAME_CHARS_MAX = 16;

function renderTopology() {
  const edges = listEdges();

  document.body.classList.toggle("single-node", nodes.length === 1);
  document.body.classList.toggle("many", nodes.length > 3);
  document.body.classList.toggle("long-names", nodes.some(hasLongName));
  byId("data").style.setProperty("--columns", nodes.length);

  const isCramped = byId("board").clientWidth < KEY_AND_VERDICT_PIXELS + nodes.length * COPY_PIXELS;
  byId("board").classList.toggle("stacked", isCramped);

  syncChildren(byId("lines"), edges, {
    keyOf: edge => edge.key,
    create: parent => appendElement(parent, "path"),
    update: updateLinkLine,
  });
  syncChildren(byId("links"), edges, {
    keyOf: edge => edge.key,
    create: createLinkLabel,
    update: updateLinkLabel,
  });
  syncChildren(byId("link-notes"), edges.filter(edge => describeLink(edge.link) !== ""), {
    keyOf: edge => edge.key,
    create: parent => appendElement(parent, "li"),
    update: updateLinkNote,
  });
  syncChildren(byId("nodes"), nodes, { keyOf: idOf, create: createNodeCard, update: updateNodeCard });

  renderTopologyHint();
}

function hasLongName(node) {
  return nameOf(node).length > SHORT_NAME_CHARS_MAX;
}

/** Returns an edge for every pair of nodes. */
function listEdges() {
  const edges = [];
  for (const [index, from] of nodes.entries()) {
    for (const to of nodes.slice(index + 1)) {
      const key = `${idOf(from)} ${idOf(to)}`;
      edges.push({ key, from, to, link: linkBetween(from, to) });
    }
  }
  return edges;
}

function isEdgeCut({ link }) {
  return link.state === "partitioned";
}

/** Whether an edge is cut or can be cut. A cut needs both ends, but one that responds can still be healed. */
function isEdgeChangeable(edge) {
  return isEdgeCut(edge) || (!isUnreachable(edge.from) && !isUnreachable(edge.to));
}

/** Returns half an ellipse, from the card of one node to that of another on its right. */
function arcBetween(from, to) {
  const columnWidth = 100 / nodes.length;
  const distance = (nodes.indexOf(to) - nodes.indexOf(from)) * columnWidth;

  // The arc between the outermost nodes has the full height. A shorter arc is lower, and its ends move
  // inwards from the middles of the cards, so that the arcs of one card do not all meet in one point.
  const relativeLength = distance / (100 - columnWidth);
  const inset = (1 - relativeLength) * columnWidth * ARC_INSET_MAX;
  return {
    centreX: (nodes.indexOf(from) + 0.5) * columnWidth + distance / 2,
    radiusX: distance / 2 - inset,
    radiusY: 100 * relativeLength,
  };
}

function updateLinkLine(line, { from, to, link }) {
  const { centreX, radiusX, radiusY } = arcBetween(from, to);
  line.setAttribute("class", link.state);
  line.setAttribute("d", `M${centreX - radiusX} 100A${radiusX} ${radiusY} 0 0 1 ${centreX + radiusX} 100`);
}

function createLinkLabel(parent) {
  const label = appendElement(parent, "li", { class: "link" });
  appendElement(label, "b", { class: "unseen" });
  createLinkButton(label);
  appendElement(label, "span");
  return label;
}

function updateLinkLabel(label, edge) {
  const { from, to, link } = edge;
  const [endpoints, button, description] = label.children;

  const { centreX, radiusY } = arcBetween(from, to);
  label.style.left = `${centreX}%`;
  label.style.top = `${100 - radiusY}%`;
  setText(endpoints, `${nameOf(from)} and ${nameOf(to)}`);
  setText(description, describeLink(link));

  button.hidden = !localNode.status.fault_injection || !isEdgeChangeable(edge);
  updateLinkButton(button, {
    names: [nameOf(from), nameOf(to)],
    isCut: isEdgeCut(edge),
    change: action => setLinksAndReport([{ a: from, b: to }], action),
  });

  label.hidden = button.hidden && description.textContent === "";
}

function updateLinkNote(note, { from, to, link }) {
  setText(note, `${nameOf(from)} and ${nameOf(to)}: ${describeLink(link)}`);
}

function describeLink({ state, queuedKeys }) {
  const parts = [];

  const stateLabel = LINK_STATE_LABELS[state] ?? state;
  if (stateLabel !== "") {
    parts.push(stateLabel);
  }
  if (queuedKeys > 0) {
    parts.push(`${formatCount(queuedKeys, "key")} queued`);
  }
  return parts.join(", ");
}

function createNodeCard(parent) {
  const card = appendElement(parent, "li");
  appendElement(card, "b");
  appendElement(card, "span", { class: "here" }, "this node");
  appendElement(card, "span", { class: "role" });
  appendElement(card, "span", { class: "size" });
  return card;
}

function updateNodeCard(card, node) {
  const [address, here, role, size] = card.children;
  here.hidden = node !== localNode;

  const colour = node.status?.raft_role ? termClass(node.status.raft_term) : "";
  card.className = `node ${colour} ${nodeStateClass(node)}`;
  setAddressText(address, nameOf(node));

  if (isUnreachable(node)) {
    setText(role, describeRole(node));
    setText(size, "");
  } else {
    const { status } = node;
    const warningSign = isReady(status) ? "" : "⚠ ";
    setText(role, warningSign + describeRole(node));

    // The rate wraps as a whole, so a narrow card hides it. The chart's legend has it too.
    const rate = formatRequestRate(currentRequestRate(status)).replace(" ", "\u00a0");
    setText(size, `${formatCount(status.db_keys, "key")} ·\u00a0${rate}`);
  }
}

function nodeStateClass(node) {
  if (isUnreachable(node)) {
    return awaitsFirstPoll(node) ? "" : "unreachable";
  }
  if (!isReady(node.status)) {
    return "bad";
  }
  return node.status.raft_role === "leader" ? "leader" : "";
}

/** Names the seeds at which no node has been found, and suggests what to try next. */
function renderTopologyHint() {
  // A seed has no id until it has accepted this node.
  const peers = localNode.status?.peers ?? [];
  const seeds = peers.filter(peer => !peer.id);
  const silentSeeds = seeds.filter(seed => linkState(localNode.status, seed) !== "refused");

  const sentences = [];
  if (peers.length === 0 && isAvailable(localNode)) {
    sentences.push("This node has no peers.");
  }
  if (nodes.length > 1 && !localNode.status?.fault_injection) {
    sentences.push("Start the nodes with --enable-fault-injection to cut links and run experiments here.");
  }
  if (silentSeeds.length > 0) {
    const addresses = formatList(silentSeeds.map(seed => seed.address));
    sentences.push(`Still looking for ${silentSeeds.length === 1 ? "a node" : "nodes"} at ${addresses}.`);
  }
  setText(byId("hint"), sentences.join(" "));

  // In Raft mode, a second node is poor advice. The majority of two is two, so the first node would
  // stop working whenever the second one is down.
  const suggestsSecondNode = nodes.length === 1 && seeds.length === 0 && !isRaftMode();
  byId("next-node").hidden = !suggestsSecondNode;
  setText(byId("second-node"), secondNodeCommand());
}

/** `run_server.sh` finds only its own nodes by itself, so the command always has a `--peer`. */
function secondNodeCommand() {
  const cluster = localNode.status?.cluster ?? "NAME";
  const clusterOption = cluster === "kvstore" ? "" : ` ${optionForShell("--cluster", cluster)}`;
  const peerOption = optionForShell("--peer", addressOf(localNode));
  return `./run_server.sh ${portOf(localNode) + 1}${clusterOption} ${peerOption}`;
}
