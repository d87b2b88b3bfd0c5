// Chooses the log indexes that get a column.
//
// The columns normally follow the end of the longest log. But if a node falls behind, or its log forks from
// the others, the interesting entries would soon scroll away. So they are *pinned*: the last entry that the
// logs share, the first ones after it, and the end of that node's log. What lies between is left out.
//
//            #46   #47  #48  ···  #56  ···  #98  #99
//   8080    [t2] | (t2) (t2) ··· (t2)                    cut off, with ten uncommitted entries
//   8081    [t2] | [t3] [t3] ··· [t3]  ··· [t3] [t3]

/** The widths of an entry's column and of a gap, in pixels. The style sheet has the same numbers. */
const COLUMN_WIDTH = 60;
const GAP_WIDTH = 16;

/** More entries than this add motion, but no information. */
const COLUMNS_MAX = 8;

/** Entries stay pinned for this long after their node has caught up, to show the repair. */
const PIN_HOLD_MS = 6000;

/** A node that has committed this many entries fewer than the longest log has counts as behind. */
const LAG_MIN = 4;

/**
 * What is pinned, or null: `{ port, log, sharedIndex, isFork, seenAtUs }`. `log` is that node's log when it
 * was last seen to be behind or forked. After a repair, it tells which entries were dropped.
 */
let pin = null;

function unpinLogs() {
  pin = null;
}

function updatePin(nodes) {
  const seenAtUs = cluster.now_us;
  const fork = findFork(nodes);
  if (fork !== undefined) {
    pin = { ...fork, isFork: true, seenAtUs };
    return;
  }

  // A leader that was paused forks only when it wakes up, and is repaired before the next poll.
  const truncation = findRecentTruncation();
  if (pin?.log.role === "leader" && pin.port === truncation?.port) {
    const log = { ...pin.log, last_index: truncation.last };
    pin = { port: pin.port, log, sharedIndex: truncation.first - 1, isFork: true, seenAtUs };
  }

  // A fork that has been repaired is explained until the next fault, so it stays in view for as long.
  const injection = faultEvents().findLast(event => INJECTION_KINDS.includes(event.kind));
  if (pin?.isFork && pin.seenAtUs > (injection?.at_us ?? 0)) {
    return;
  }

  const [{ port, raft: log }] = [...nodes].sort((a, b) => a.raft.commit_index - b.raft.commit_index);
  const isBehind = lastIndexOfAll(nodes) - log.commit_index >= LAG_MIN;

  // On a busy machine, a healthy node may be behind for a moment too. That is not worth a pin.
  if (isBehind && (hasFaults() || pin !== null)) {
    pin = { port, log, sharedIndex: log.commit_index, isFork: false, seenAtUs };
  } else if (pin?.isFork || seenAtUs - pin?.seenAtUs > PIN_HOLD_MS * 1000) {
    pin = null;
  }
}

/** Finds a node that has an entry where the log with the newest term has a different one. */
function findFork(nodes) {
  const lastTerm = node => node.raft.terms[0]?.term ?? 0;
  const [newest, ...others] = [...nodes].sort((a, b) => lastTerm(b) - lastTerm(a));

  for (const { port, raft: log } of others) {
    const sharedIndex = findLastSharedIndex(log, newest.raft);
    if (sharedIndex < Math.min(log.last_index, newest.raft.last_index)) {
      return { port, log, sharedIndex };
    }
  }
  return undefined;
}

/**
 * All entries of a term come from one leader. So two logs agree up to the end of the newest term that both
 * have, as far as both have it. Returns `undefined` if they have no term in common in memory.
 */
function findLastSharedIndex(log, otherLog) {
  const common = log.terms.find(run => lastIndexOfTerm(otherLog, run.term) > 0);
  return common && Math.min(lastIndexOfTerm(log, common.term), lastIndexOfTerm(otherLog, common.term));
}

function lastIndexOfAll(nodes) {
  return Math.max(...nodes.map(node => node.raft.last_index));
}

/** Returns as many columns as fit into `width`, none of them before `firstIndex`. */
function chooseColumns(nodes, width, firstIndex) {
  const end = lastIndexOfAll(nodes);

  // The candidates are in the order of their importance.
  const candidates = [end];
  if (pin !== null) {
    const shared = pin.sharedIndex;
    const last = pin.log.last_index;
    candidates.push(shared, shared + 1, last, shared + 2, end - 1, shared - 1);
  }
  for (let distance = 1; distance < COLUMNS_MAX; distance++) {
    candidates.push(end - distance);
  }

  let indexes = [];
  for (const index of new Set(candidates)) {
    const extended = [...indexes, index].sort((a, b) => a - b);
    const fits = extended.length <= COLUMNS_MAX && layOutColumns(extended).at(-1).x + COLUMN_WIDTH <= width;
    if (index >= firstIndex && index <= end && fits) {
      indexes = extended;
    }
  }

  // An empty log still shows where its first entry will go.
  return layOutColumns(indexes.length > 0 ? indexes : [firstIndex]);
}

/** Returns a column `{ index, x }` for each index. One with `isGap` stands for those left out before it. */
function layOutColumns(indexes) {
  const columns = [];
  let x = 0;

  for (const [position, index] of indexes.entries()) {
    if (position > 0 && index > indexes[position - 1] + 1) {
      columns.push({ index: indexes[position - 1] + 1, x, isGap: true });
      x += GAP_WIDTH;
    }
    columns.push({ index, x, isGap: false });
    x += COLUMN_WIDTH;
  }
  return columns;
}
