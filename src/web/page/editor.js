// The form that reads, writes and deletes the value of the current key.
//
// Say a user loads the value "red" and starts typing, and meanwhile another client stores "blue".
// Pressing Put would now overwrite a value that the user has never seen: a *lost update*. The editor
// has three rules against losing data:
//
// - It asks before overwriting a version that it has not loaded. It learns of such a version from the
//   inspector's polls, so it can miss a very recent one. The write itself is not conditional.
// - It asks before discarding text that was typed but not stored.
// - It is read-only if the text area cannot show the value exactly. Otherwise Put would store bytes
//   that differ from what the user saw.

/** A longer value is offered as a download instead of being shown. */
const EDITABLE_BYTES_MAX = 1024 * 1024;

/** How many bytes of a binary value are shown in hexadecimal. */
const BINARY_PREVIEW_BYTES = 64;

/** A longer percent-encoded key is left out of the notice, which would otherwise stretch the page. */
const NOTICE_KEY_CHARS_MAX = 120;

/** How long a Raft follower may take to apply a write that it has forwarded to the leader. */
const APPLY_GRACE_MS = 1000;

/** All control characters except the tab and the line feed. */
const CONTROL_CHARS = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f]/;

/** The `readOnlyReason` while a value is being loaded. It is never displayed. */
const LOADING = "loading";

const READ_FAILED_REASON = "Not editable here: the value could not be read. Press Get to try again.";
const REMOTE_CHANGE_WARNING = "The key has changed since you read it.";

/** Why the text area must not be edited or stored, or "" if it may. */
let readOnlyReason = "";

/** The text that was last loaded or stored. The text area differs from it if the user has typed. */
let savedText = "";

/** The version that was last loaded or stored, in the form that `versionOf` returns, or null. */
let loadedVersion = null;

/** When `loadedVersion` was set, by `performance.now()`. */
let loadedAt = 0;

/** The seconds that the value had left to live when it was loaded, or null if it does not expire. */
let loadedTtl = null;

/** Incremented whenever a read in flight becomes obsolete, so that its late response is ignored. */
let readGeneration = 0;

/** What the undo button would restore, as `{ url, value, ttl }`, or null. */
let deletedValue = null;

// The state of the form.

function setEditorText(text) {
  savedText = text;
  byId("value").value = text;
}

/** Whether the text area has changes that are not stored. */
function isDirty() {
  return readOnlyReason === "" && byId("value").value !== savedText;
}

/** Returns whether the text area may be overwritten, and asks the user if it has unsaved changes. */
function confirmDiscard() {
  return !isDirty() || confirm("Your changes have not been stored. Discard them?");
}

function makeEditable() {
  setReadOnlyReason("");
}

function setReadOnlyReason(reason) {
  readOnlyReason = reason;
  byId("value").readOnly = reason !== "";
  byId("put").disabled = reason !== "";

  let notice = reason === LOADING ? "" : reason;
  if (selectedKey && !selectedKey.isPlainText) {
    notice += " This key is shown with escapes.";
    if (selectedKey.encoded.length <= NOTICE_KEY_CHARS_MAX) {
      notice += ` Percent-encoded, it is ${selectedKey.encoded}.`;
    }
  }
  byId("read-only-notice").textContent = notice.trim();
  byId("read-only-notice").hidden = notice === "";
}

/** Makes the editor read-only because of what the value contains, and links to the value instead. */
function offerDownload(reason) {
  setReadOnlyReason(`Not editable here: ${reason}.`);
  appendElement(byId("read-only-notice"), "a", { href: currentKeyUrl(), download: "" }, " Download");
}

/** Shows the undo button for `deleted`, or hides it if that is null. */
function offerUndo(deleted) {
  deletedValue = deleted;
  byId("undo").hidden = deleted === null;
}

function forgetLoadedValue() {
  loadedVersion = null;
  loadedTtl = null;
}

/**
 * Forgets which key the text area belongs to. Editable text stays, so that it can be stored under the
 * new key. Read-only text is cleared, because it may not be an exact copy of any value.
 */
function detachEditor() {
  readGeneration += 1;
  forgetLoadedValue();
  offerUndo(null);

  if (readOnlyReason !== "") {
    setEditorText("");
  }
  makeEditable();
}

// Requests.

/** Sends a request for the current key. Being `async`, it rejects if the key cannot have a URL. */
async function fetchCurrentKey(options) {
  return fetch(currentKeyUrl(), options);
}

/**
 * Waits for `request`, and shows `successText` or the error below the form, unless `isObsolete()` is
 * true by then. Returns the response, even an unsuccessful one, or null if none arrived.
 */
async function reportKeyRequest(request, successText, isObsolete = () => false) {
  let response = null;
  let message = successText;
  try {
    response = await request;
    if (!response.ok) {
      message = (await response.text()).trim();
    }
  } catch (error) {
    message = error.message;
  }

  if (!isObsolete()) {
    byId("editor-message").className = response?.ok ? "" : "bad";
    byId("editor-message").textContent = message;
  }

  reloadKeyList();
  refreshInspector();
  return response;
}

/** Loads the value of the current key into the text area. */
async function loadValue() {
  readGeneration += 1;
  const generation = readGeneration;
  const isObsolete = () => generation !== readGeneration;

  setEditorText("");
  loadedVersion = null;
  setReadOnlyReason(LOADING);

  const response = await reportKeyRequest(fetchCurrentKey(), "", isObsolete);
  if (isObsolete()) {
    return;
  }
  if (response?.status === 404) {
    // The key does not exist, so the user may type its first value.
    makeEditable();
    return;
  }
  if (!response?.ok) {
    setReadOnlyReason(READ_FAILED_REASON);
    return;
  }

  const length = Number(response.headers.get("Content-Length"));
  loadedTtl = response.headers.get("Ttl");
  const expiry = loadedTtl ? `, expires in ${formatNumber(loadedTtl)} s` : "";
  byId("editor-message").textContent = formatCount(length, "byte") + expiry;

  if (length > EDITABLE_BYTES_MAX) {
    response.body.cancel();
    offerDownload("it is too long to show");
    return;
  }

  const body = await response.arrayBuffer().catch(() => null);
  if (isObsolete()) {
    return;
  }
  if (body === null || body.byteLength !== length) {
    setReadOnlyReason("Not editable here: the response was incomplete. Press Get to try again.");
    return;
  }
  showLoadedValue(new Uint8Array(body), versionFromEtag(response));
}

/** Shows a value, and makes it editable if the text area shows it exactly. */
function showLoadedValue(bytes, version) {
  let text;
  try {
    // `ignoreBOM` keeps a leading byte order mark, which the decoder would otherwise strip.
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    const preview = Array.from(bytes.slice(0, BINARY_PREVIEW_BYTES), formatHexByte).join(" ");
    const ellipsis = bytes.length > BINARY_PREVIEW_BYTES ? " …" : "";
    byId("editor-message").textContent += `, not text: ${preview}${ellipsis}`;
    offerDownload("it is not text");
    return;
  }

  // A text area turns both CR and CR LF into LF.
  setEditorText(text);
  if (byId("value").value !== text) {
    offerDownload("editing would change its line endings (CR)");
    return;
  }
  if (CONTROL_CHARS.test(text)) {
    offerDownload("it contains invisible control characters");
    return;
  }

  makeEditable();
  loadedVersion = version;
  loadedAt = performance.now();
}

/**
 * Returns the version in a response's ETag, in the form that `versionOf` returns. The tag is 32
 * hexadecimal digits in quotes. In Raft mode, a dot and the cluster id follow the digits.
 */
function versionFromEtag(response) {
  const etag = response.headers.get("ETag") ?? "";
  const digits = etag.split(".")[0].replace(/\W/g, "");
  return digits.padStart(32, "0");
}

/** Stores the text area as the value of the current key. */
async function storeValue() {
  if (readOnlyReason !== "") {
    return;
  }
  if (hasRemoteChange()) {
    const warning = loadedVersion ? REMOTE_CHANGE_WARNING : "The key has a value that you have not read.";
    if (!confirm(`${warning} Overwrite it?`)) {
      return;
    }
  }

  const key = inspectedKey();
  const isObsolete = () => inspectedKey() !== key;
  const text = byId("value").value;
  const successText = loadedTtl ? "Stored. The key no longer expires." : "Stored.";

  // A poll may see this write before its response arrives. Without a loaded version,
  // `reloadIfChanged` cannot mistake it for another client's write.
  const previousVersion = loadedVersion;
  forgetLoadedValue();

  byId("editor-message").textContent = "Storing …";
  const request = fetchCurrentKey({ method: "PUT", body: text });
  const response = await reportKeyRequest(request, successText, isObsolete);
  if (isObsolete()) {
    return;
  }

  if (response?.ok) {
    loadedVersion = versionFromEtag(response);
    savedText = text;
  } else {
    loadedVersion = previousVersion;
  }
  loadedAt = performance.now();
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

// Changes made by other clients.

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

// Input.

function startNewKey() {
  if (!confirmDiscard()) {
    return;
  }

  byId("name").value = "";
  byId("editor-message").textContent = "";
  setEditorText("");
  clearSelection();
  byId("name").focus();
}

/** By default, Enter in the key field would submit the form and so overwrite the key. Read it instead. */
function handleKeyFieldKeydown(event) {
  if (event.key !== "Enter") {
    return;
  }

  event.preventDefault();
  if (isDirty()) {
    byId("value").focus();
  } else {
    loadValue();
  }
}

function initEditor() {
  byId("editor").addEventListener("submit", event => {
    event.preventDefault();
    storeValue();
  });
  byId("get").addEventListener("click", () => {
    if (confirmDiscard()) {
      loadValue();
    }
  });
  byId("delete").addEventListener("click", deleteValue);
  byId("undo").addEventListener("click", undoDelete);
  byId("new").addEventListener("click", startNewKey);
  byId("name").addEventListener("keydown", handleKeyFieldKeydown);
  byId("value").addEventListener("keydown", event => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
      byId("put").click();
    }
  });

  // Cancelling this event makes the browser ask before it leaves the page.
  window.addEventListener("beforeunload", event => {
    if (isDirty()) {
      event.preventDefault();
    }
  });
}
