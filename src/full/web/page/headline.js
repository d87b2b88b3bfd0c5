// The words around the table of keys: what its rows add up to, and which nodes it cannot show.
//
// Say 200 of 300 keys differ, but none of the ten in view. "The nodes agree" would be false. So unless every
// key has been compared, the headline begins with "10 of 300 keys compared".

// @ts-check

function renderHeadline() {
  const { headline, explanation } = describeComparisons();
  setText(byId("headline"), headline);
  setText(byId("explanation"), explanation);
  setText(byId("blind-spots"), describeBlindSpots());
}

/** Returns the comparisons of the keys in view, and that of the current key if some node has its value. */
function countedComparisons() {
  const inView = keysInView().map(comparisonOf);
  const lastRound = [...(rounds.at(-1)?.comparisons.values() ?? [])];
  return lastRound.filter(comparison => {
    return inView.includes(comparison) || comparison.copies.some(copy => copy.hasValue);
  });
}

/** Returns a headline and a sentence that explains it. The worst verdict decides. */
function describeComparisons() {
  // The open key is still compared, but a verdict above an empty table would seem to be about the prefix.
  if (keyList.prefix && keyList.keys.length === 0) {
    return describeUnmatchedPrefix();
  }

  const comparisons = countedComparisons();
  const compared = comparisons.filter(({ verdict }) => verdict !== "unknown");
  if (compared.length === 0) {
    const headline = nodes.length === 1 ? "This node's keys" : "Keys";
    return { headline, explanation: describePace() };
  }

  const total = Math.max(countAllKeys(), comparisons.length);
  const coversAllKeys = compared.length === total;
  const scope = `${describeShare(compared.length, total)} compared`;

  const differingCount = compared.filter(({ verdict }) => verdict === "differs").length;
  if (differingCount > 0) {
    const tally = `${scope}: ${formatCount(differingCount, "differs", "differ")}`;
    if (isRaftMode()) {
      return { headline: describeNodesBehind(), explanation: `${tally}.` };
    }

    const explanation = "When the nodes catch up, the last write wins.";
    if (!coversAllKeys) {
      return { headline: tally, explanation };
    }
    const share = differingCount === total ? describeAllKeys(total) : describeShare(differingCount, total);
    return { headline: `The nodes disagree on ${share}`, explanation };
  }

  const changingCount = compared.filter(({ verdict }) => verdict === "changing").length;
  if (changingCount > 0) {
    return {
      headline: `${scope}: ${formatCount(changingCount, "is", "are")} changing`,
      explanation: "The nodes are read a moment apart, so a busy key can vary.",
    };
  }

  // The headline must not say "agree" above rows whose copies are visibly unequal.
  const undecidedCount = comparisons.length - compared.length;
  if (undecidedCount > 0) {
    return {
      headline: `${scope}: checking ${undecidedCount} more`,
      explanation: "Unequal copies are read again first.",
    };
  }

  const subject = describeNodeCount(compared[0].copies.length);
  if (!coversAllKeys) {
    const explanation = isListShort() ? "Keys are compared as they come into view." : describePace();
    return { headline: `${scope}: ${subject} agree`, explanation };
  }
  return {
    headline: `${capitalize(subject)} agree on ${describeAllKeys(total)}`,
    explanation: "Each column is that node's copy, read every second.",
  };
}

/** A node beyond a broken link may have matching keys, and too many others to list them (listings.js). */
function describeUnmatchedPrefix() {
  if (hasUnlistedPeer()) {
    return {
      headline: `No key with this prefix on ${nameOf(keyList.node)}`,
      explanation: "To search another node, choose it in “Send to node”.",
    };
  }
  return { headline: "No key found with this prefix", explanation: "Clear the filter to see all keys." };
}

/** Raft nodes apply the same log, so their copies differ only if some have applied less of it. */
function describeNodesBehind() {
  const behind = reachableNodes().filter(isKnownToBeBehind);
  if (behind.length === 0) {
    return "A node is behind";
  }
  return `${formatList(behind.map(nameOf))} ${behind.length === 1 ? "is" : "are"} behind`;
}

/** The copies cannot tell which node is behind, because a delete leaves no version. */
function isKnownToBeBehind(node) {
  const leader = findLeader();
  if (leader === undefined) {
    return false;
  }

  // A lower index may only mean that the node was polled earlier, unless it could not catch up since.
  const isCutOff = peerStatus(node, leader)?.state !== "live";
  return isCutOff && node.status.raft_applied_index < leader.status.raft_applied_index;
}

function describePace() {
  if (keyList.isOutdated) {
    return "";
  }
  if (isListShort()) {
    return "The table is refreshed every second.";
  }
  return `Values are read every second, new keys every ${LONG_LIST_INTERVAL_MS / 1000} seconds.`;
}

/** Counts the keys in database 0. If the list may leave some out, the fullest node gives the estimate. */
function countAllKeys() {
  const listsAllKeys = keyList.prefix === "" && keyList.isComplete && !keyList.isOutdated;
  if (listsAllKeys && !hasUnlistedPeer()) {
    return keyList.keys.length;
  }
  return Math.max(keyList.keys.length, ...reachableNodes().map(node => node.status.db_keys));
}

function describeShare(count, total) {
  return `${count} of ${formatCount(total, "key")}`;
}

function describeAllKeys(total) {
  if (total === 1) {
    return "the only key";
  }
  return total === 2 ? "both keys" : `all ${total} keys`;
}

/** Returns "both nodes", "all 3 nodes", or, if some are missing, words like "the 2 readable nodes". */
function describeNodeCount(count) {
  if (count < nodes.length) {
    return `the ${count} readable nodes`;
  }
  return count === 2 ? "both nodes" : `all ${count} nodes`;
}

/** Says why the columns of some nodes read "unknown". */
function describeBlindSpots() {
  const failedNames = nodes.filter(node => node.error !== "").map(nameOf);
  return failedNames.length === 0 ? "" : `${formatList(failedNames)} cannot be read.`;
}
