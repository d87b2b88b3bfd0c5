// Draws the message of a replay's step between the nodes' cards.
//
// The message travels along its link, and comes to rest on the way to its receiver. An arrow marks its way,
// so the picture is complete without the motion too.

const TRAVEL_MS = 900;

/** Where a message comes to rest on its curve, from 0 to 1. One that has not arrived gets only halfway. */
const REST_POSITION = 0.6;
const LOST_POSITION = 0.5;

/** On the outer link, a message must pass the middle card, or it would seem to be for that node. */
const OUTER_REST_POSITION = 0.75;

/** A curve is drawn as this many straight lines, so that it can end anywhere. */
const CURVE_SEGMENTS = 32;

/** Draws the message of `step`, or removes the last one if `step` is null or has none. */
function drawMessage(step) {
  const hasMessage = step?.toPort !== undefined;
  byId("message").hidden = !hasMessage;
  if (!hasMessage) {
    return;
  }

  const curve = findRoute(step);
  const restPosition = Math.abs(step.port - step.toPort) > 1 ? OUTER_REST_POSITION : REST_POSITION;
  const journey = traceCurve(curve, step.isLost ? LOST_POSITION : restPosition);
  const arrowhead = step.toPort === CLIENT ? "m-6 9l6 -9l6 9" : "m-9 -6l9 6l-9 6";
  byId("message-arrow").setAttribute("d", step.isLost ? journey : formatCurve(curve) + arrowhead);
  byId("message").className = step.isLost ? "fault lost" : step.style;

  // The picture has no room for the indexes in a label.
  const label = byId("message-label");
  setText(label, step.label.split(" #")[0]);
  label.style.offsetPath = `path("${journey}")`;
}

function animateMessage() {
  if (!prefersReducedMotion()) {
    const timing = { duration: TRAVEL_MS, easing: "ease-in-out" };
    byId("message-label").animate({ offsetDistance: ["0%", "100%"] }, timing);
  }
}

/** Returns the curve that a message follows. See links.js. */
function findRoute({ port, toPort }) {
  if (port !== CLIENT && toPort !== CLIENT) {
    return findCurve(port, toPort);
  }

  const client = measure(byId("client"));
  const card = measureCard(port === CLIENT ? toPort : port);
  const corner = { x: client.x, y: card.y };
  const atClient = { x: client.x, y: client.y + client.height / 2 };
  const curve = [atClient, corner, corner, { x: card.left, y: card.y }];
  return port === CLIENT ? curve : curve.reverse();
}

/** Returns the first part of a curve, up to the position `end`, as an SVG path. */
function traceCurve(curve, end) {
  const points = [];
  for (let segment = 0; segment <= CURVE_SEGMENTS; segment++) {
    const { x, y } = pointOnCurve(curve, end * segment / CURVE_SEGMENTS);
    points.push(`${x.toFixed(1)} ${y.toFixed(1)}`);
  }
  return `M${points.join("L")}`;
}
