// Notices that another client has changed the key in the form.
//
// Say a user loads the value "red" and starts typing, and meanwhile another client stores "blue". Pressing
// Put would now overwrite a value that the user has never seen: a *lost update*. Two things prevent that:
//
// - The inspector's polls reveal the change within a second, and the editor reloads the value or warns.
// - A second is long enough to press Put, so the write itself is conditional on the revision in the form.
//   A node that cannot check conditions is read just before the write, which leaves a gap of one round trip.
//
// In eventual mode, "blue" may also be on the other side of a cut link: see newer_copies.js.

// @ts-check

/** How long a Raft follower may take to apply a write that it has forwarded to the leader. */
const APPLY_GRACE_MS = 1000;

const EXPIRY_NOTICE = "The value has expired.";

/**
 * The revision that was last loaded or stored: null if the key had no value, `undefined` if not read. It has
 * `isUnseen` set if it came by a reload, which may have happened an instant before the user's click.
 */
let loadedRevision;

/** The last `loadedRevision` and its key, as `{ key, revision }`, or null. It outlasts a change of key. */
let lastLoaded = null;

/** When `loadedRevision` was set, by `performance.now()`. */
let loadedAt = 0;

function setLoadedRevision(revision) {
  loadedRevision = revision;
  loadedAt = performance.now();
  if (revision !== undefined) {
    lastLoaded = { key: currentTarget().key, revision };
  }
}

/**
 * Says that `node` lacks the revision in the form, in words that follow the key. Across a cut, the key need
 * not have changed: the user may have read it from the other side, and then chosen this node.
 */
function describeChange(node) {
  return isAnyLinkCut() ? `on ${nameOf(node)} differs from what you read` : "has changed since you read it";
}

/** Whether a record has a value that has not expired, as far as the browser's clock can tell. */
function hasCurrentValue(record) {
  return isLiveRecord(record) && (record.end_ms === null || record.end_ms > Date.now());
}

/** Whether the last poll of the selected node found something other than what the editor loaded. */
function hasRemoteChange() {
  const { record, recordKey, recordRequestedAt } = selectedNode();
  if (record === undefined || recordKey !== inspectedKey()) {
    return false;
  }

  // A poll may see the page's own write before the response to that write arrives.
  if (lastPendingWrite(currentTarget().key) !== undefined) {
    return false;
  }

  if (!loadedRevision) {
    return hasCurrentValue(record) && recordRequestedAt > loadedAt;
  }
  if (isLiveRecord(record) && versionOf(record) >= loadedRevision.version) {
    return versionOf(record) > loadedRevision.version;
  }

  // The node has an older version, or no value. That is expected if the poll was sent before our own
  // write, or if the node is a follower that has yet to apply it. Believe only a later poll.
  return recordRequestedAt > loadedAt + APPLY_GRACE_MS;
}

/**
 * Reads the key, and returns what Put must expect: a revision, null for no value, or `ANY_REVISION`. If the
 * read fails, or another write on any node has replaced the revision `known`, this asks the user, and throws
 * unless the user agrees. An expiry of `known` is no such write. `deadline` serves only to word the question.
 */
async function readBeforeOverwrite(target, known, deadline, { mayUndoDelete = false } = {}) {
  const survey = await surveyNodes(target);
  const newerValue = findNewerValue(survey);
  if (newerValue !== undefined) {
    // Whatever value the target has would lose against that one, so it needs no second question.
    askAboutNewerCopy(target, newerValue, "Overwrite it?");
    return ANY_REVISION;
  }

  let current;
  try {
    current = await readKey(target, 0);
  } catch (error) {
    askAfterFailedRead(target.key, error, "Put may overwrite a newer value. Store it anyway?");
    return ANY_REVISION;
  }

  const isAsKnown = current?.version === known?.version || (current === null && hasExpired(known));
  if (current !== null && !isAsKnown) {
    // The user agrees to overwrite a value without having seen it, so it does not matter which one. With a
    // condition, a key that changes while each question is open could never be written.
    askAboutChange(target, known, overwriteQuestion(current, deadline));
    return ANY_REVISION;
  }

  // The page may have shown a write while it waited for the target.
  const newer = findNewerCopy(survey, current);
  if (isLiveRecord(newer?.record)) {
    askAboutNewerCopy(target, newer, "Overwrite it?");
    return ANY_REVISION;
  }

  if (mayUndoDelete || (isAsKnown && newer === undefined)) {
    return current;
  }
  if (isAsKnown) {
    askAboutNewerCopy(target, newer, "Store it again?");
  } else {
    askAboutChange(target, known, "It has no value now. Store it again?");
  }

  // The user has not agreed to overwrite anything, and the question may have been open for minutes.
  return readBeforeOverwrite(target, current, deadline, { mayUndoDelete: true });
}

/** The other client may have changed only the expiry, which Put would undo. So the question names it. */
function overwriteQuestion(current, deadline) {
  if (current.deadline !== null) {
    return `Overwrite it, and ${deadline === null ? "remove" : "replace"} its expiry?`;
  }
  return deadline === null ? "Overwrite it?" : "Overwrite it, and add an expiry?";
}

/** Throws unless the user says yes to `question`. It names the key, which may have left the form by now. */
function askAboutChange({ key, node }, known, question) {
  const problem = known ? describeChange(node) : "has a value that you have not read";
  if (!confirm(`${quoteKey(key)} ${problem}. ${question}`)) {
    throw new Error(`the key ${problem}`);
  }
}

/** Throws `readError` unless the user accepts the `risk`, which ends in a question. */
function askAfterFailedRead(key, readError, risk) {
  if (!confirm(`${quoteKey(key)} could not be read (${readError.message}), so ${risk}`)) {
    throw readError;
  }
}

/** Reloads a key that has changed or expired, or warns if that would disturb the user's edit. */
function reloadIfChanged() {
  if (loadedRevision === undefined || !hasRemoteChange()) {
    return;
  }

  if (isBeingEdited()) {
    const isExpiry = hasExpired(loadedRevision) && !isLiveRecord(selectedNode().record);
    showStatus(isExpiry ? EXPIRY_NOTICE : `The key ${describeChange(selectedNode())}.`, "bad");
  } else if (!formClaim?.isReloading) {
    reloadInBackground(currentTarget());
  }
}

/** The user has not asked for this read, and may be about to type. So the form stays editable meanwhile. */
async function reloadInBackground(target) {
  const claim = claimForm();
  claim.isReloading = true;

  try {
    const value = await readKey(target, EDITABLE_BYTES_MAX);
    if (ownsForm(claim) && !isBeingEdited()) {
      showReloadedValue(target, value);
    }
  } catch (error) {
    // The next poll leads to another attempt.
    if (ownsForm(claim) && !isBeingEdited()) {
      showStatus(`The key ${describeChange(target.node)}. Could not reload it: ${error.message}`, "bad");
    }
  }
  claim.isReloading = false;
}

/** Shows a result of `readKey` that the user has not asked for, and says so if it replaces another. */
function showReloadedValue(target, value) {
  const previous = loadedRevision;
  showLoadedValue(startLoading(), target, value);

  const hasChanged = previous !== undefined && value?.version !== previous?.version;
  if (!hasChanged && !previous?.isUnseen) {
    return;
  }
  if (value === null && hasExpired(previous)) {
    showStatus(EXPIRY_NOTICE, "bad");
    return;
  }

  if (value !== null) {
    loadedRevision.isUnseen = true;
  }
  const news = isAnyLinkCut() ? `on ${nameOf(target.node)} differed from what you read` : "has changed";
  showStatus(`The key ${news}, and was read again: ${editorStatus.text}`, "warn", editorStatus.deadline);
}
