// The state of the editor's form.

/** How many bytes of a binary value are shown in hexadecimal. */
const BINARY_PREVIEW_BYTES = 64;

/** A longer percent-encoded key is left out of the notice, which would otherwise stretch the page. */
const NOTICE_KEY_CHARS_MAX = 120;

/** All control characters except the tab and the line feed. */
const CONTROL_CHARS = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f]/;

/** The `readOnlyReason` while a value is being loaded. It is never displayed. */
const LOADING = "loading";

const READ_FAILED_REASON = "Not editable here: the value could not be read. Press Get to try again.";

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
