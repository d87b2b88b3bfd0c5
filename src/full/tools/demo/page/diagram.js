// Draws steps as a sequence diagram.
//
// Each participant has a vertical *lifeline*. A message is an arrow between two lifelines, and any other
// step is a label on one. The steps are evenly spaced, and the margin has the real time
// that has passed since the step before.

const STEP_HEIGHT = 30;

/** The width of the margin that has the times. */
const TIME_MARGIN = 66;

/** `lifelines` are the ports of the participants. A click on a step calls `select` with its index. */
function drawDiagram({ lifelines, steps }, select) {
  const width = byId("diagram-frame").clientWidth;
  const laneWidth = (width - TIME_MARGIN) / lifelines.length;
  const lifelineX = port => TIME_MARGIN + laneWidth * (lifelines.indexOf(port) + 0.5);

  byId("diagram").style.height = `${(steps.length + 0.5) * STEP_HEIGHT}px`;
  for (const id of ["lifeline-names", "lifelines", "steps"]) {
    byId(id).replaceChildren();
  }

  for (const port of lifelines) {
    const x = lifelineX(port);
    appendElement(byId("lifeline-names"), "span", {}, port).style.left = `${x}px`;
    appendElement(byId("lifelines"), "line", { x1: x, x2: x, y1: 0, y2: "100%" });
  }

  for (const [index, step] of steps.entries()) {
    const transform = `translate(0 ${(index + 0.75) * STEP_HEIGHT})`;
    const row = appendElement(byId("steps"), "g", { class: `step ${step.style}`, transform });
    row.onclick = () => select(index);

    appendElement(row, "rect", { class: "band", y: -STEP_HEIGHT / 2, width, height: STEP_HEIGHT, rx: 6 });
    const time = index === 0 ? "" : formatInterval(step.at_us - steps[index - 1].at_us);
    appendElement(row, "text", { class: "time", x: TIME_MARGIN - 4 }, time);

    if ("toPort" in step) {
      drawArrow(row, step, lifelineX(step.port), lifelineX(step.toPort), width);
    } else {
      drawLabel(row, step.label, lifelineX(step.port), width);
    }
  }
}

function formatInterval(micros) {
  return micros < 1000 ? `+${micros}\u00a0µs` : `+${formatDuration(micros)}`;
}

/** An election takes milliseconds even if it begins after seconds, so keep them for a while. */
function formatStepTime(micros) {
  const seconds = micros / 1_000_000;
  return seconds >= 1 && seconds < 10 ? `${seconds.toFixed(3)} s` : formatDuration(micros);
}

function drawArrow(row, { label, isLost }, fromX, toX, diagramWidth) {
  const y = 9;
  const direction = Math.sign(toX - fromX);

  // A message that has not arrived stops short of the lifeline, and ends in a cross.
  const endX = isLost ? toX - direction * 14 : toX;
  const arrowhead = `m${-direction * 7} -4l${direction * 7} 4l${-direction * 7} 4`;
  const tip = isLost ? "m-4 -4l8 8m0 -8l-8 8" : arrowhead;
  appendElement(row, "path", { class: isLost ? "lost" : "", d: `M${fromX} ${y}H${endX}` });
  appendElement(row, "path", { d: `M${endX} ${y}${tip}` });

  const text = appendElement(row, "text", { class: "label", y: -4 }, label);
  const width = text.getComputedTextLength();
  text.setAttribute("x", keepInside(fromX + direction * (9 + width / 2), width, diagramWidth));
}

function drawLabel(row, label, x, diagramWidth) {
  const box = appendElement(row, "rect", { class: "box", y: -11, height: 22, rx: 11 });
  const text = appendElement(row, "text", { class: "label" }, label);

  const width = text.getComputedTextLength() + 16;
  const centre = keepInside(x, width, diagramWidth);
  text.setAttribute("x", centre);
  box.setAttribute("x", centre - width / 2);
  box.setAttribute("width", width);
}

/** Moves the centre of a label, if it would otherwise cover the times or leave the diagram. */
function keepInside(centre, width, diagramWidth) {
  return Math.max(TIME_MARGIN + width / 2, Math.min(centre, diagramWidth - width / 2 - 1));
}
