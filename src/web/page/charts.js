// The charts of request rate and latency, with one curve per node.
//
// The nodes keep the samples, so the charts show the last five minutes as soon as the page opens. The
// vertical scale is logarithmic, so that one burst does not flatten the rest of a curve. The legend
// shows each node's newest value, or its value under the pointer.

/** The number of samples that a node keeps, one per second. */
const CHART_SAMPLES = 300;

/** The width of a chart's `viewBox` in page.html, and the plot area within that box. */
const CHART_WIDTH = 560;
const PLOT = { left: 58, right: 552, top: 10, bottom: 160 };

/** A logarithmic scale has no zero. Zero is drawn at the bottom, this far below the scale's start. */
const ZERO_GAP = 16;

/** The most intervals between grid lines. A wider scale skips some powers of ten. */
const GRID_INTERVALS_MAX = 4;

/**
 * `valueOf` returns null for a sample without a value, which leaves a gap in the curve. `powerRange`
 * is given all positive values, and returns the powers of ten at which the scale starts and ends.
 */
const CHARTS = [
  {
    id: "operations",
    valueOf: sample => sample.requestRate,
    format: formatRate,
    labelsZero: true,
    powerRange: rates => ({ low: 0, high: Math.ceil(Math.log10(Math.max(10, ...rates))) }),
  },
  {
    id: "latency",
    valueOf: sample => (sample.p99Ns === null ? null : sample.p99Ns / 1e9),
    format: formatDuration,
    labelsZero: false,
    powerRange: latencyPowerRange,
  },
];

/** The age of the sample under the pointer, in samples. It is 0 if the pointer is not on a chart. */
let hoveredSample = 0;

/** The latency scale always includes 100 µs, and spans at least one power of ten. */
function latencyPowerRange(latencies) {
  const low = Math.floor(Math.log10(Math.min(1e-4, ...latencies)));
  const high = Math.ceil(Math.log10(Math.max(1e-4, ...latencies)));
  return { low, high: Math.max(high, low + 1) };
}

function renderCharts() {
  for (const chart of CHARTS) {
    renderChart(chart);
  }
}

function renderChart(chart) {
  const [svg, legend] = byId(chart.id).children;

  const curves = [];
  for (const node of nodes) {
    if (node.status !== null) {
      curves.push({ node, values: samplesOf(node.status).map(chart.valueOf) });
    }
  }
  const positiveValues = curves.flatMap(curve => curve.values).filter(value => value > 0);
  const powers = chart.powerRange(positiveValues);

  svg.replaceChildren();
  drawValueAxis(svg, chart, powers);
  drawTimeAxis(svg);
  for (const { node, values } of curves) {
    appendElement(svg, "path", { class: `curve ${lineClassOf(node)}`, d: curvePath(values, powers) });
  }

  syncChildren(legend, curves, {
    keyOf: curve => idOf(curve.node),
    create: parent => appendElement(parent, "li"),
    update: (item, curve) => updateLegendItem(item, curve, chart),
  });
}

/** Returns the x coordinate of the sample that is `age` samples older than the newest one. */
function chartX(age) {
  return PLOT.right - (age / CHART_SAMPLES) * (PLOT.right - PLOT.left);
}

/** Returns the y coordinate of `value`. A positive value below the scale is drawn at its start. */
function chartY(value, powers) {
  if (value <= 0) {
    return PLOT.bottom;
  }

  const fraction = Math.max(0, (Math.log10(value) - powers.low) / (powers.high - powers.low));
  const scaleHeight = PLOT.bottom - PLOT.top - ZERO_GAP;
  return PLOT.bottom - fraction * scaleHeight - ZERO_GAP;
}

function drawValueAxis(svg, chart, powers) {
  const labelX = PLOT.left - 6;
  const step = Math.ceil((powers.high - powers.low) / GRID_INTERVALS_MAX);

  for (let power = powers.low; power <= powers.high; power += step) {
    const value = 10 ** power;
    const y = chartY(value, powers);
    appendElement(svg, "line", { class: "grid", x1: PLOT.left, x2: PLOT.right, y1: y, y2: y });
    appendElement(svg, "text", { x: labelX, y: y + 4, "text-anchor": "end" }, chart.format(value));
  }

  if (chart.labelsZero) {
    appendElement(svg, "text", { x: labelX, y: PLOT.bottom + 6, "text-anchor": "end" }, "0");
  }
}

/** Labels both ends of the time axis, and marks the sample under the pointer. */
function drawTimeAxis(svg) {
  const labelY = PLOT.bottom + 22;
  appendElement(svg, "text", { x: PLOT.left, y: labelY }, "5 min ago");
  appendElement(svg, "text", { x: PLOT.right, y: labelY, "text-anchor": "end" }, "now");

  if (hoveredSample > 0) {
    const x = chartX(hoveredSample);
    appendElement(svg, "line", { class: "hovered", x1: x, x2: x, y1: PLOT.top, y2: PLOT.bottom });

    const centreX = (PLOT.left + PLOT.right) / 2;
    const label = `${formatDuration(hoveredSample)} ago`;
    appendElement(svg, "text", { x: centreX, y: labelY, "text-anchor": "middle" }, label);
  }
}

/** Returns the SVG path data for `values`, which are ordered from oldest to newest. */
function curvePath(values, powers) {
  let path = "";
  let startsSegment = true;

  for (const [index, value] of values.entries()) {
    if (value === null) {
      startsSegment = true;
      continue;
    }

    const x = chartX(values.length - 1 - index);
    const y = chartY(value, powers);
    if (startsSegment) {
      // Start slightly to the left, so that a single value between two gaps is still visible.
      path += `M${x - 1} ${y}`;
      startsSegment = false;
    }
    path += `L${x} ${y}`;
  }
  return path;
}

function updateLegendItem(item, { node, values }, chart) {
  const value = values.at(-1 - hoveredSample) ?? null;
  const valueText = value === null ? "–" : chart.format(value);

  item.className = lineClassOf(node);
  setText(item, `${nameOf(node)}: ${valueText}`);
}

/** Returns the age of the sample under the pointer, or of the nearest one if it is beside the plot. */
function sampleUnderPointer(svg, event) {
  const bounds = svg.getBoundingClientRect();
  const x = ((event.clientX - bounds.left) / bounds.width) * CHART_WIDTH;

  const fractionFromRight = (PLOT.right - x) / (PLOT.right - PLOT.left);
  const clamped = Math.min(1, Math.max(0, fractionFromRight));
  return Math.round(clamped * (CHART_SAMPLES - 1));
}

function initCharts() {
  for (const chart of CHARTS) {
    const svg = byId(chart.id).firstElementChild;
    svg.addEventListener("pointermove", event => {
      hoveredSample = sampleUnderPointer(svg, event);
      renderCharts();
    });
    svg.addEventListener("pointerleave", () => {
      hoveredSample = 0;
      renderCharts();
    });
  }
}
