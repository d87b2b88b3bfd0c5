// The marks that travel along the links: heartbeats, writes and requests for votes.
//
// A mark sets off only when a count that a node reports has grown, and the counts are of messages that
// have arrived. So the marks stop on a cut link because the messages do.
//
// A real message takes less than a millisecond, and a leader sends ten heartbeats a second. To be seen,
// the marks are slower, and one mark may stand for several messages. Replies are left out.

const MARK_TRAVEL_MS = 800;

/**
 * For each kind of mark: the least time between two on a link, the part of the introduction that reveals
 * it, and where it rests on the link if the viewer prefers reduced motion.
 */
const MARK_KINDS = {
  heartbeat: { intervalMs: 350, part: "heartbeats", restsAt: "82%" },
  write: { intervalMs: 0, part: "writes", restsAt: "68%" },
  vote: { intervalMs: 0, part: "heartbeats", restsAt: "75%" },
};

/** For each sender, receiver and kind of mark: `{ count, drawnAt }`, as of the last poll. */
const flows = new Map();

function renderTraffic() {
  for (const from of cluster.nodes) {
    for (const to of otherNodes(from.port)) {
      const counts = isRaftMode() ? countRaftMessages(from, to) : countEventualMessages(from, to);
      for (const [kind, count] of Object.entries(counts)) {
        advanceFlow(from, to, kind, count);
      }
    }
  }
}

/** In Raft mode, the receiver counts each kind of request. See recorder.rs in the consensus module. */
function countRaftMessages(from, to) {
  const arrivals = to.raft?.arrivals.find(candidate => candidate.peer === from.report?.node_id);
  return { heartbeat: arrivals?.heartbeats ?? 0, write: arrivals?.appends ?? 0, vote: arrivals?.votes ?? 0 };
}

/**
 * In eventual mode, a link counts only bytes. Those of the replies show that a request has arrived. It is
 * drawn as a write if its sender has acknowledged one since the previous reply.
 */
function countEventualMessages(from, to) {
  const peer = from.report?.peers.find(candidate => candidate.id === to.report?.node_id);
  const previousBytes = flows.get(flowKey(from, to, "heartbeat"))?.count;
  if (!isConnected(from, to) || peer?.received_bytes === previousBytes) {
    return {};
  }

  const lastWrite = cluster.counter.recent.findLast(attempt => {
    return attempt.port === from.port && attempt.outcome === "acknowledged";
  });
  return { write: lastWrite?.id ?? -1, heartbeat: peer?.received_bytes };
}

function flowKey(from, to, kind) {
  return `${from.port} ${to.port} ${kind}`;
}

/** Notes a count, and starts a mark if it has grown. A count starts again from 0 when its node restarts. */
function advanceFlow(from, to, kind, count) {
  const key = flowKey(from, to, kind);
  const flow = flows.get(key) ?? { count, drawnAt: -Infinity };
  const hasGrown = count > flow.count;
  flow.count = count;
  flows.set(key, flow);

  // In eventual mode, the bytes of a write must not be drawn as a heartbeat too.
  const { intervalMs, part } = MARK_KINDS[kind];
  const writeDrawnAt = isRaftMode() ? undefined : flows.get(flowKey(from, to, "write"))?.drawnAt;
  const isDue = performance.now() - Math.max(flow.drawnAt, writeDrawnAt ?? -Infinity) >= intervalMs;
  const isShown = replay === null && !document.body.dataset.hidden.split(" ").includes(part);
  if (hasGrown && isDue && isShown) {
    flow.drawnAt = performance.now();
    drawMark(from, to, kind);
  }
}

function drawMark(from, to, kind) {
  const colour = from.raft ? termClass(from.raft.term) : "";
  const layer = linkBetween(from.port, to.port).querySelector(".traffic");
  const mark = appendElement(layer, "i", { class: `mark ${kind} ${colour}`, "data-from": from.port });
  mark.style.offsetPath = `path("${formatCurve(findCurve(from.port, to.port))}")`;

  if (prefersReducedMotion()) {
    mark.style.offsetDistance = MARK_KINDS[kind].restsAt;
  } else {
    mark.animate({ offsetDistance: ["0%", "100%"] }, { duration: MARK_TRAVEL_MS, fill: "forwards" });
  }
  setTimeout(() => mark.remove(), MARK_TRAVEL_MS);
}
