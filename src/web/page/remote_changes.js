// Notices that another client has changed the key in the form.

/** How long a Raft follower may take to apply a write that it has forwarded to the leader. */
const APPLY_GRACE_MS = 1000;

const REMOTE_CHANGE_WARNING = "The key has changed since you read it.";

/** Whether the last poll of the selected node found something other than what the editor loaded. */
function hasRemoteChange() {
  const { record, recordKey, recordRequestedAt } = selectedNode();
  if (record === undefined || recordKey !== inspectedKey()) {
    return false;
  }

  const polledVersion = isLiveRecord(record) ? versionOf(record) : null;
  if (polledVersion === loadedVersion) {
    return false;
  }
  if (loadedVersion === null) {
    return true;
  }
  if (polledVersion !== null && polledVersion > loadedVersion) {
    return true;
  }

  // The node has an older version, or no value. That is expected if the poll was sent before our own
  // write, or if the node is a follower that has yet to apply it. Believe only a later poll.
  return recordRequestedAt > loadedAt + APPLY_GRACE_MS;
}

/** Reloads a value that another client has changed, or warns if that would discard unsaved text. */
function reloadIfChanged() {
  if (readOnlyReason !== "" || loadedVersion === null || !hasRemoteChange()) {
    return;
  }

  if (isDirty()) {
    byId("editor-message").className = "bad";
    byId("editor-message").textContent = REMOTE_CHANGE_WARNING;
  } else {
    loadValue();
  }
}
