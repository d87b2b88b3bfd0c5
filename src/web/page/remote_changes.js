// Notices that another client has changed the key in the form.
//
// Say a user loads the value "red" and starts typing, and meanwhile another client stores "blue". Pressing
// Put would now overwrite a value that the user has never seen: a *lost update*. So the editor asks before
// overwriting a version that it has not loaded. It learns of such a version from the inspector's polls, so it
// can miss a very recent one. The write itself is not conditional.

// @ts-check

/** How long a Raft follower may take to apply a write that it has forwarded to the leader. */
const APPLY_GRACE_MS = 1000;

const REMOTE_CHANGE_WARNING = "The key has changed since you read it.";

/** The version that was last loaded or stored, in the form that `versionOf` returns, or null. */
let loadedVersion = null;

/** When `loadedVersion` was set, by `performance.now()`. */
let loadedAt = 0;

/** `version` is null if the key has no value. */
function setLoadedVersion(version) {
  loadedVersion = version;
  loadedAt = performance.now();
}

function forgetLoadedVersion() {
  loadedVersion = null;
  loadedAt = 0;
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

  const polledVersion = isLiveRecord(record) ? versionOf(record) : null;
  if (polledVersion === loadedVersion) {
    return false;
  }
  if (loadedVersion === null) {
    return recordRequestedAt > loadedAt;
  }
  if (polledVersion !== null && polledVersion > loadedVersion) {
    return true;
  }

  // The node has an older version, or no value. That is expected if the poll was sent before our own
  // write, or if the node is a follower that has yet to apply it. Believe only a later poll.
  return recordRequestedAt > loadedAt + APPLY_GRACE_MS;
}

/** Returns whether Put may go ahead, and asks if it would overwrite a value that the user has not seen. */
function confirmOverwrite() {
  if (!hasRemoteChange()) {
    return true;
  }

  const warning = loadedVersion ? REMOTE_CHANGE_WARNING : "The key has a value that you have not read.";
  return confirm(`${warning} ${overwriteQuestion(selectedNode().record)}`);
}

/** The other client may have changed only the expiry, which Put would undo. So the question names it. */
function overwriteQuestion(record) {
  const isLive = isLiveRecord(record);
  const formHasExpiry = ttlField.value.trim() !== "";

  if (isLive && record.end_ms !== null) {
    return `Overwrite it, and ${formHasExpiry ? "replace" : "remove"} its expiry?`;
  }
  return isLive && formHasExpiry ? "Overwrite it, and add an expiry?" : "Overwrite it?";
}

/** Reloads a value that another client has changed, or warns if that would discard unsaved text. */
function reloadIfChanged() {
  if (!isEditable() || loadedVersion === null || !hasRemoteChange()) {
    return;
  }

  if (isDirty()) {
    showStatus(REMOTE_CHANGE_WARNING, "bad");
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
    if (ownsForm(claim) && !isDirty()) {
      showLoadedValue(startLoading(), target, value);
    }
  } catch (error) {
    // The next poll leads to another attempt.
    if (ownsForm(claim) && !isDirty()) {
      showStatus(`${REMOTE_CHANGE_WARNING} Could not reload it: ${error.message}`, "bad");
    }
  }
  claim.isReloading = false;
}
