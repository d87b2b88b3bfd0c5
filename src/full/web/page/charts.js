// The charts of request rate and latency, with one curve per node.
//
// The nodes keep the samples, so the charts show the last five minutes as soon as the page opens. The
// vertical scale is logarithmic, so that one burst does not flatten the rest of a curve. The legend
// shows each node's newest value, or its value under the pointer.

/** The time axis has the first of these lengths that fits all samples. A node keeps 300, one per second. */
const CHART_SPANS = [15, 30, 60, 120, 180, 300];

/** The current length of the time axis, in samples. */
let chartSpan = CHART_SPANS[0];

/** The plot area, in pixels, so that labels keep their size on a phone. `right` follows the chart's width. */
const PLOT = { left: 54, right: 0, top: 10, bottom: 96 };
const PLOT_RIGHT_MARGIN = 6;

const DOT_RADIUS = 3.5;

/** A logarithmic scale has no zero. Zero is drawn at the bottom, this far below the scale's start. */
const ZERO_GAP = 16;

/** The most intervals between grid lines. A wider scale skips some powers of ten. */
const GRID_INTERVALS_MAX = 3;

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
  const sampleCount = Math.max(...nodes.map(node => node.status?.history.length ?? 0));
  chartSpan = CHART_SPANS.find(span => span >= sampleCount) ?? sampleCount;
  for (const chart of CHARTS) {
    renderChart(chart);
  }
}

function renderChart(chart) {
  const [svg, legend] = byId(chart.id).children;

  const curves = [];
  for (const node of nodes) {
    if (node.status !== null) {
      curves.push({ node, values: curveValues(chart, node) });
    }
  }
  const positiveValues = curves.flatMap(curve => curve.values).filter(value => value > 0);
  const powers = chart.powerRange(positiveValues);

  PLOT.right = svg.clientWidth - PLOT_RIGHT_MARGIN;
  svg.replaceChildren();
  drawValueAxis(svg, chart, powers);
  drawTimeAxis(svg);
  for (const { node, values } of curves) {
    appendElement(svg, "path", { class: `curve ${lineClassOf(node)}`, d: curvePath(values, powers) });
    drawIsolatedValues(svg, node, values, powers);
  }

  syncChildren(legend, curves, {
    keyOf: curve => idOf(curve.node),
    create: parent => appendElement(parent, "li"),
    update: (item, curve) => updateLegendItem(item, curve, chart),
  });
}

/** Returns a node's values, oldest first. The curve of an unreachable node ends at its last reply. */
function curveValues(chart, node) {
  const values = samplesOf(node.status).map(chart.valueOf);

  if (isUnreachable(node)) {
    const silentSeconds = Math.floor((localNode.lastPolledAt - node.lastPolledAt) / 1000);
    for (let second = 0; second < Math.min(silentSeconds, chartSpan); second++) {
      values.push(null);
    }
  }
  return values.slice(-chartSpan);
}

/** A value between two gaps has no line, so it gets a dot. */
function drawIsolatedValues(svg, node, values, powers) {
  for (const [index, value] of values.entries()) {
    const before = values[index - 1] ?? null;
    const after = values[index + 1] ?? null;
    if (value !== null && before === null && after === null) {
      const centre = { cx: chartX(values.length - 1 - index), cy: chartY(value, powers) };
      appendElement(svg, "circle", { class: lineClassOf(node), r: DOT_RADIUS, ...centre });
    }
  }
}

/** Returns the x coordinate of the sample that is `age` samples older than the newest one. */
function chartX(age) {
  return PLOT.right - (age / chartSpan) * (PLOT.right - PLOT.left);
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
  const labelY = PLOT.bottom + 18;
  appendElement(svg, "text", { x: PLOT.left, y: labelY }, `${formatDuration(chartSpan)} ago`);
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
      path += `M${x} ${y}`;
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
  const x = event.clientX - svg.getBoundingClientRect().left;

  const fractionFromRight = (PLOT.right - x) / (PLOT.right - PLOT.left);
  const clamped = Math.min(1, Math.max(0, fractionFromRight));
  return Math.min(Math.round(clamped * chartSpan), chartSpan - 1);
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
