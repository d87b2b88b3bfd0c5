// The links between the nodes' cards, and the paths that messages take along them.
//
// The style sheet places the cards: in a triangle, or in rows when each has its log beside it. A link is
// measured from the cards whenever it is drawn, so it fits either arrangement at any size.

/** In rows, how far the inner and outer links bend into the margin, as a share of its width. */
const INNER_BEND = 0.42;
const OUTER_BEND = 0.76;

/** In rows, the two links of a card meet it this share of its height above and below its middle. */
const PORT_OFFSET = 0.2;

function renderLinks({ nodes, faults }) {
  syncChildren(byId("links"), listLinks(nodes), {
    keyOf: ([first, second]) => `${first.port}-${second.port}`,
    create: createLink,
    update: (link, ends) => updateLink(link, ends, faults),
  });
}

/** Returns every pair of nodes. */
function listLinks(nodes) {
  return nodes.flatMap((first, position) => nodes.slice(position + 1).map(second => [first, second]));
}

function linkBetween(port, otherPort) {
  return byId(`link-${Math.min(port, otherPort)}-${Math.max(port, otherPort)}`);
}

function createLink(parent, [first, second]) {
  const link = appendElement(parent, "li", { id: `link-${first.port}-${second.port}`, class: "link" });
  appendElement(link.appendChild(document.createElementNS(SVG_NAMESPACE, "svg")), "path");
  appendElement(link, "div", { class: "traffic present", "aria-hidden": "true" });
  createLinkButton(link).classList.add("present");
  return link;
}

function updateLink(link, [first, second], faults) {
  link.classList.toggle("down", !isConnected(first, second) || !isConnected(second, first));
  link.classList.toggle("cut", isCut(first.port, second.port, faults));

  const curve = findCurve(first.port, second.port);
  const path = link.querySelector("path");
  if (path.getAttribute("d") !== formatCurve(curve)) {
    path.setAttribute("d", formatCurve(curve));

    // The marks that are under way would follow the old curve.
    link.querySelector(".traffic").replaceChildren();
  }

  const button = link.querySelector("button");
  const middle = pointOnCurve(curve, 0.5);
  button.style.left = `${middle.x}px`;
  button.style.top = `${middle.y}px`;
  updateLinkButton(button, {
    names: [first.port, second.port],
    isCut: isCut(first.port, second.port),
    change: action => actOnLink(first.port, second.port, action),
  });
}

/** Whether `from` last reported a working connection to `to`. */
function isConnected(from, to) {
  if (isDown(from) || from.process === "starting") {
    return false;
  }

  // The state of a connection is not recorded, so a node of the past has no report.
  if (from.report === undefined) {
    return true;
  }
  const peer = from.report.peers.find(candidate => candidate.id === to.report?.node_id);
  return peer?.state === "live" || peer?.state === "syncing";
}

/** Returns the way from one card to another, as the four points of a cubic Bézier curve. */
function findCurve(port, toPort) {
  const from = measureCard(port);
  const to = measureCard(toPort);

  const isInRows = Math.abs(from.left - to.left) < 1;
  if (!isInRows) {
    const start = findExit(from, to);
    const end = findExit(to, from);
    return [start, start, end, end];
  }

  // The outer link meets each card on the side that the inner link leaves free.
  const isOuter = Math.abs(port - toPort) > 1;
  const offset = Math.sign(to.y - from.y) * (isOuter ? -1 : 1) * PORT_OFFSET * from.height;
  const start = { x: from.left, y: from.y + offset };
  const end = { x: to.left, y: to.y - offset };

  // A curve gets three quarters of the way to its control points.
  const x = from.left * (1 - (isOuter ? OUTER_BEND : INNER_BEND) / 0.75);
  return [start, { x, y: start.y }, { x, y: end.y }, end];
}

/** Returns the point at which the straight line between two cards' middles leaves the first card. */
function findExit(card, otherCard) {
  const dx = otherCard.x - card.x;
  const dy = otherCard.y - card.y;
  const share = Math.min(card.width / 2 / Math.abs(dx), card.height / 2 / Math.abs(dy));
  return { x: card.x + share * dx, y: card.y + share * dy };
}

/** `t` goes from 0 at the start to 1 at the end. */
function pointOnCurve([a, b, c, d], t) {
  const s = 1 - t;
  const along = axis => s ** 3 * a[axis] + 3 * s * t * (s * b[axis] + t * c[axis]) + t ** 3 * d[axis];
  return { x: along("x"), y: along("y") };
}

/** Formats a curve as an SVG path. */
function formatCurve(points) {
  const [start, ...rest] = points.map(({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`);
  return `M${start}C${rest.join(" ")}`;
}

function measureCard(port) {
  return measure(byId(`node-${port}`).querySelector(".card"));
}

/** Returns an element's middle `x` and `y`, its size and its `left` edge, within the cluster's picture. */
function measure(element) {
  const origin = byId("cluster-body").getBoundingClientRect();
  const { x, y, width, height } = element.getBoundingClientRect();
  const left = x - origin.x;
  return { x: left + width / 2, y: y - origin.y + height / 2, width, height, left };
}

function prefersReducedMotion() {
  return matchMedia("(prefers-reduced-motion: reduce)").matches;
}
