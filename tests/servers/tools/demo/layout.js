// Runs in the browser before the demo's own script, for layout.rs.

/** Makes the page see a demo that has run for hours: every index and count gets five digits. */
const NUMBER_OFFSET = 88_000;
const SHIFTED_FIELDS = [
  "index", "first_index", "last_index", "commit_index", "first", "last", "value", "acknowledged",
  "count", "included",
];

Response.prototype.json = async function () {
  return JSON.parse(await this.text(), (field, value) => {
    return SHIFTED_FIELDS.includes(field) && typeof value === "number" ? value + NUMBER_OFFSET : value;
  });
};

/** Edges are rounded to fractions of a pixel, so this much overlap is none. */
const TOLERANCE = 1;

/** The elements that are drawn as a box, which their contents must not leave. */
const BOXES = "section, button, svg, .card, .role, .log li, .entry del, #axis span, #losses, #message-label";

/** A font that is missing falls back to the next one, and so makes no difference to a text's width. */
window.hasFont = family => {
  const context = document.createElement("canvas").getContext("2d");
  const widths = [`${family}, monospace`, "monospace"].map(font => {
    context.font = `16px ${font}`;
    return context.measureText("pre-candidate").width;
  });
  return widths[0] !== widths[1];
};

/** Describes each text or box that overlaps another, or leaves its box or the screen. */
window.findLayoutFaults = () => {
  const faults = [];
  if (document.documentElement.scrollWidth > document.documentElement.clientWidth) {
    faults.push("the page scrolls sideways");
  }

  const shapes = [...listTexts(), ...listBoxes()];
  for (const [position, shape] of shapes.entries()) {
    if (shape.box !== null && !isInside(shape.rect, shape.box.getBoundingClientRect())) {
      faults.push(`${shape.name} leaves its box`);
    }

    for (const other of shapes.slice(position + 1)) {
      const isNested = isPartOf(shape, other) || isPartOf(other, shape);
      if (!isNested && overlap(visiblePart(shape), visiblePart(other))) {
        faults.push(`${shape.name} overlaps ${other.name}`);
      }
    }
  }
  return faults;
};

/** Returns a shape for each line of visible text. */
function listTexts() {
  const shapes = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);

  while (walker.nextNode()) {
    const node = walker.currentNode;
    const range = document.createRange();
    range.selectNode(node);

    const name = `"${node.data.trim()}"`;
    const isDrawn = node.data.trim() !== "" && isVisible(node.parentElement);
    for (const rect of isDrawn ? range.getClientRects() : []) {
      shapes.push({ name, rect, node, box: node.parentElement.closest(BOXES) });
    }
  }
  return shapes;
}

function listBoxes() {
  const shapes = [];
  for (const node of document.querySelectorAll("section, button, .card, .role, .log li, del, .step .box")) {
    const name = `the box of "${node.textContent || node.parentElement.textContent}"`;
    const box = node.parentElement.closest("section, svg, .card");
    if (isVisible(node)) {
      shapes.push({ name, rect: node.getBoundingClientRect(), node, box });
    }
  }
  return shapes;
}

function isVisible(element) {
  return element.getClientRects().length > 0 && getComputedStyle(element).visibility === "visible";
}

/** In the diagram, a label's box is the sibling before its text. The losses may lie on the cluster. */
function isPartOf(shape, container) {
  const isLabelOfBox = container.node.matches?.(".box") && container.node.nextSibling.contains(shape.node);
  const isLossOnCluster = container.node.id === "cluster" && byId("losses").contains(shape.node);
  return container.node.contains(shape.node) || isLabelOfBox || isLossOnCluster;
}

/** The diagram scrolls within its frame. */
function visiblePart({ node, rect }) {
  const frame = node.parentElement.closest("#diagram-frame")?.getBoundingClientRect() ?? rect;
  const top = Math.max(rect.top, frame.top);
  const bottom = Math.min(rect.bottom, frame.bottom);
  return { left: rect.left, right: rect.right, top, bottom };
}

function isInside(inner, outer) {
  const margins = [
    inner.left - outer.left,
    inner.top - outer.top,
    outer.right - inner.right,
    outer.bottom - inner.bottom,
  ];
  return margins.every(margin => margin >= -TOLERANCE);
}

function overlap(a, b) {
  const width = Math.min(a.right, b.right) - Math.max(a.left, b.left);
  const height = Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top);
  return width > TOLERANCE && height > TOLERANCE;
}
