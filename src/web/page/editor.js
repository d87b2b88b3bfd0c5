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
