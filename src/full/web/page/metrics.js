// The table of metrics, with one column per node. An unreachable node keeps its last known values.

/** A node's role and term are on its card. `cellText` is given a node that has a status. */
const METRICS = [
  { title: "State", cellText: describeReadiness },
  { title: "Keys", cellText: describeKeyCount },
  { title: "Log", cellText: describeLog },
  { title: "Requests", cellText: ({ status }) => formatNumber(status.commands_processed_total) },
  { title: "Connections*", cellText: ({ status }) => formatNumber(status.connected_clients) },
  { title: "Memory", cellText: ({ status }) => formatBytes(status.resident_memory_bytes) },
  { title: "Uptime", cellText: ({ status }) => formatDuration(status.uptime_in_seconds) },
  { title: "Version", cellText: ({ status }) => status.version },
];

function renderMetrics() {
  const table = byId("metrics");
  const nodesWithStatus = nodes.filter(node => node.status !== null);

  syncChildren(table.tHead.rows[0], ["Node", ...nodesWithStatus.map(nameOf)], {
    keyOf: name => name,
    create: (parent, name) => appendElement(parent, "th", { scope: "col" }, name),
  });
  syncChildren(table.tBodies[0], METRICS, {
    keyOf: metric => metric.title,
    create: createMetricsRow,
    update: (row, metric) => updateMetricsRow(row, metric, nodesWithStatus),
  });
}

function createMetricsRow(parent, { title }) {
  const row = appendElement(parent, "tr");
  appendElement(row, "th", { scope: "row" }, title);
  return row;
}

function updateMetricsRow(row, { title, cellText }, nodesWithStatus) {
  // The first cell is the row's heading.
  const cellCount = nodesWithStatus.length + 1;
  while (row.cells.length < cellCount) {
    appendElement(row, "td", { "data-name": title });
  }
  while (row.cells.length > cellCount) {
    row.lastChild.remove();
  }

  for (const [index, node] of nodesWithStatus.entries()) {
    setText(row.cells[index + 1], cellText(node));
  }
}

function describeReadiness(node) {
  if (isUnreachable(node)) {
    return describeRole(node);
  }
  return isReady(node.status) ? "ready" : "not ready";
}

function describeKeyCount({ status }) {
  const keys = formatNumber(status.db_keys);
  return status.tombstones ? `${keys}\n${formatCount(status.tombstones, "tombstone")}` : keys;
}

function describeLog({ status }) {
  if (status.raft_role) {
    const size = formatBytes(status.aof_current_size_bytes);
    return `entry ${status.raft_applied_index} of ${status.raft_last_index}\n${size}`;
  }

  // `log` is the fsync policy, or null on a node without a data directory.
  return status.log ? formatBytes(status.aof_current_size_bytes) : "in memory only";
}
