// What can be concluded from the nodes' copies of a key. rounds.js reads them.
//
// A client increments a counter all the time. The page reads 41 from A and, a moment later, 42 from B. That
// is no disagreement: A may have had 42 by then. So the page reads in *rounds*, one request per node, and
// compares each round with an earlier one. Unequal copies *differ* in two cases:
//
// - One stays behind. If A still has 41 a round after B was seen with 42, A has missed that write.
// - They are unequal in both rounds, and the link between their nodes is down. With clients on both sides
//   of a cut link, each node has a new version in every round, so neither ever stays behind.
//
// A *comparison* has the copies of one key in one round, and one of these verdicts:
//
//   same       every node was read, and the copies are equal
//   partly     the copies are equal, but some node could not be read
//   differs    see above
//   changing   the key is being written, which explains any unequal copies
//   unknown    fewer than two nodes were read, or unequal copies await their second round

// @ts-check

/** The comparison of a key that a round did not read. */
const NO_COMPARISON = { copies: [], divergentCopies: [], isBusy: false, isNew: false, verdict: "unknown" };

/**
 * Returns a node's *copy* of a key. `record` is null if the node has none, and `nowMs` is the node's own
 * time. `earlier` is the key's comparison in the earlier round.
 */
function createCopy(node, record, nowMs, earlier) {
  const earlierCopy = copyOnNode(earlier, node);
  const version = versionOf(record);
  const isUnchanged = version === earlierCopy?.version;

  return {
    node,
    record,
    version,
    earlierVersion: earlierCopy?.version ?? "",
    // Whether a client that reads this node's store would get a value.
    hasValue: isLiveRecord(record) && (record.end_ms === null || record.end_ms > nowMs),
    hasChanged: earlierCopy !== undefined && !isUnchanged,
    // The number of consecutive rounds, including this one, in which the node had this version.
    roundsSeen: isUnchanged ? earlierCopy.roundsSeen + 1 : 1,
  };
}

function copyOnNode(comparison, node) {
  return comparison.copies.find(copy => copy.node === node);
}

/** Returns the comparison of one key's copies. `earlier` is its comparison in the earlier round. */
function compareCopies(copies, earlier) {
  const divergentCopies = copies.filter(copy => copies.some(other => divergesFrom(copy, other, earlier)));

  // A key becomes busy after two rounds with a change, and stays busy until two rounds have none. Otherwise
  // its verdict would flicker whenever a round happened to fall between two writes.
  const changedNow = copies.some(copy => copy.hasChanged);
  const changedEarlier = earlier.copies.some(copy => copy.hasChanged);
  const changedRecently = changedNow || changedEarlier;
  const isBusy = earlier.isBusy ? changedRecently : changedNow && changedEarlier;

  // Every pair must be checked. A value that has just expired on A equals both B's copy, which has not
  // yet, and C's tombstone.
  const areAllEqual = copies.every(copy => copies.every(other => areEqual(copy, other)));

  let verdict;
  if (copies.length < 2) {
    verdict = "unknown";
  } else if (divergentCopies.length > 0) {
    verdict = "differs";
  } else if (isBusy) {
    verdict = "changing";
  } else if (areAllEqual) {
    verdict = copies.length === nodes.length ? "same" : "partly";
  } else {
    verdict = changedRecently ? "changing" : "unknown";
  }
  return { copies, divergentCopies, isBusy, verdict };
}

/** Each node drops a tombstone or an expired value in its own time, so all ways to have none are equal. */
function areEqual(a, b) {
  return a.version === b.version || (!a.hasValue && !b.hasValue);
}

/** Whether the two copies differ, and `copy` is the older. A missing record counts as the oldest. */
function divergesFrom(copy, other, earlier) {
  if (areEqual(copy, other)) {
    return false;
  }
  return staysBehind(copy, other) || staysApart(copy, other, earlier);
}

function staysBehind(copy, other) {
  if (copy.record !== null) {
    return copy.version < other.earlierVersion;
  }

  // A missing record has no version. It can even be the newer state, because Raft deletes without a
  // tombstone. So require this order: the other node has the value, this node lacks it, and the other
  // still has it. Neither a write nor a delete that is still on its way explains that.
  return copy.roundsSeen >= 2 && other.roundsSeen >= 3;
}

function staysApart(copy, other, earlier) {
  const earlierCopy = copyOnNode(earlier, copy.node);
  const earlierOther = copyOnNode(earlier, other.node);
  if (earlierCopy === undefined || earlierOther === undefined || areEqual(earlierCopy, earlierOther)) {
    return false;
  }
  return copy.version < other.version && areSeparated(copy.node, other.node);
}

/** Whether a copy is known to be out of date. In Raft mode, a node without a record may be up to date. */
function isOutdated(copy, comparison) {
  return comparison.divergentCopies.includes(copy) && (copy.record !== null || !isRaftMode());
}
