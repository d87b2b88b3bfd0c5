// Delete and Undo.

/** What the undo button would restore, as `{ url, value, ttl }`, or null. */
let deletedValue = null;

/** Shows the undo button for `deleted`, or hides it if that is null. */
function offerUndo(deleted) {
  deletedValue = deleted;
  byId("undo").hidden = deleted === null;
}

/** Deletes the current key, and offers to undo that if its value could be read first. */
async function deleteValue() {
  if (!confirmDiscard()) {
    return;
  }

  const interruptsLoad = readOnlyReason === LOADING;
  readGeneration += 1;
  const generation = readGeneration;
  forgetLoadedValue();

  const backup = await fetchBackup();
  const response = await reportKeyRequest(fetchCurrentKey({ method: "DELETE" }), "Deleted.");
  if (generation !== readGeneration) {
    return;
  }

  if (response?.ok) {
    offerUndo(backup);
    setEditorText("");
    makeEditable();
  } else if (interruptsLoad) {
    // The interrupted load will never finish, so tell the user how to start another.
    setReadOnlyReason(READ_FAILED_REASON);
  }
}

/** Reads what `undoDelete` needs to restore the current key. Returns null if there is no value to read. */
async function fetchBackup() {
  const response = await fetchCurrentKey().catch(() => null);
  if (!response?.ok) {
    return null;
  }

  const value = await response.blob().catch(() => null);
  if (value === null) {
    return null;
  }
  return { url: currentKeyUrl(), value, ttl: response.headers.get("Ttl") };
}

/** Stores the deleted value again, unless the key has been given a new value since. */
async function undoDelete() {
  const { url, value, ttl } = deletedValue;
  offerUndo(null);

  if (hasRemoteChange()) {
    byId("editor-message").textContent = "Not restored: the key has a new value.";
    return;
  }

  const query = ttl ? `?ttl=${ttl}` : "";
  await reportKeyRequest(fetch(url + query, { method: "PUT", body: value }), "Restored.");
  loadValue();
}
