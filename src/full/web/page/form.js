// What the editor's form holds, and which response may change it.
//
// A response can arrive after the user has chosen another key, or has typed more. So Get, Put and Delete each
// *claim* the form at their click, and present that claim with their result.
//
// - Only the latest claim can change the form. A change of key ends that claim too.
// - No result discards typed text. A claim remembers what the fields held at the click, and the fields are
//   read-only while a value that the user has asked for is loading.
// - The form is read-only if the text area cannot show the value exactly. Otherwise Put would store bytes
//   that differ from what the user saw.

// @ts-check

/** How many bytes of a binary value are shown in hexadecimal. */
const BINARY_PREVIEW_BYTES = 64;

/** A longer percent-encoded key is left out of the notice, which would otherwise stretch the page. */
const NOTICE_KEY_CHARS_MAX = 120;

/** All control characters except the tab and the line feed. */
const CONTROL_CHARS = /(?![\t\n])\p{Cc}/u;

/** The `readOnlyReason` while a value is being loaded. It is never displayed. */
const LOADING = "loading";

const READ_FAILED_REASON = "Not editable here: the value could not be read. Press Get to try again.";

const valueField = /** @type {HTMLTextAreaElement} */ (byId("value"));
const putButton = /** @type {HTMLButtonElement} */ (byId("put"));

/** Why the text area must not be edited or stored, or "" if it may. */
let readOnlyReason = "";

/** The text that was last loaded or stored. The text area differs from it if the user has typed. */
let savedText = "";

/** The claim that may change the form, as `{ text, ttl, isReloading }`, or null. */
let formClaim = null;

function claimForm() {
  formClaim = { text: valueField.value, ttl: captureTtl(), isReloading: false };
  return formClaim;
}

function ownsForm(claim) {
  return claim === formClaim;
}

/** Whether the fields ask for the same write as at `claim`. Retyped seconds may not: see ttl_field.js. */
function isFormAsClaimed({ text, ttl }) {
  return valueField.value === text && ttlField.value === ttl.text && isTtlEdited() === ttl.isEdited;
}

/** Makes `claim` the latest one again, in case the user has ended it by retyping the key. */
function renewClaim(claim) {
  formClaim = claim;
}

function isEditable() {
  return readOnlyReason === "";
}

function setEditorText(text) {
  savedText = text;
  valueField.value = text;
}

/** Whether the form has changes that are not stored. */
function isDirty() {
  return isEditable() && (valueField.value !== savedText || isTtlEdited());
}

/**
 * Whether the user has typed, or may be about to. A new text moves the caret to its end, so a user who has
 * selected "old" to replace it with "mine" would get "theirsmine".
 */
function isBeingEdited() {
  const hasFocus = document.activeElement === valueField || document.activeElement === ttlField;
  return isDirty() || (isEditable() && hasFocus);
}

/** Returns whether the form may be overwritten, and asks the user if it has unsaved changes. */
function confirmDiscard() {
  return !isDirty() || confirm("Your changes have not been stored. Discard them?");
}

function makeEditable() {
  setReadOnlyReason("");
}

function setReadOnlyReason(reason) {
  readOnlyReason = reason;
  valueField.readOnly = reason !== "";
  ttlField.readOnly = reason !== "";
  putButton.disabled = reason !== "";

  let notice = reason === LOADING ? "" : reason;
  if (selectedKey && !selectedKey.isPlainText) {
    notice += " This key is shown with escapes.";
    if (selectedKey.encoded.length <= NOTICE_KEY_CHARS_MAX) {
      notice += ` Percent-encoded, it is ${selectedKey.encoded}.`;
    }
  }
  setText(byId("read-only-notice"), notice.trim());
  byId("read-only-notice").hidden = notice === "";
}

/** Makes the editor read-only because of what the value contains, and links to the value instead. */
function offerDownload(target, reason) {
  setReadOnlyReason(`Not editable here: ${reason}.`);
  appendElement(byId("read-only-notice"), "a", { href: urlOf(target), download: "" }, " Download");
}

/**
 * Forgets which key the text area belongs to. Editable text stays, so that it can be stored under the
 * new key. Read-only text is cleared, because it may not be an exact copy of any value.
 */
function detachForm() {
  formClaim = null;
  setLoadedRevision(undefined);
  detachTtl();

  if (!isEditable()) {
    setEditorText("");
  }
  makeEditable();
}

/**
 * Reverses `detachForm` if the current key is again the one that was last loaded or stored, as after a typo
 * in the key field. Otherwise the form would show that key's value, but not notice when it changes.
 */
function reattachForm() {
  if (lastLoaded === null || !isCurrentKey(lastLoaded.key)) {
    return;
  }

  setLoadedRevision(lastLoaded.revision);
  if (!isTtlEdited()) {
    showDeadline(loadedRevision?.deadline ?? null);
  }
  if (!isDirty()) {
    reloadInBackground(currentTarget());
  }
}

function clearForm() {
  lastLoaded = null;
  setEditorText("");
  showDeadline(null);
  detachForm();
}

/** Empties the form and locks it. Returns the claim of the read that is to fill it. */
function startLoading() {
  clearForm();
  setReadOnlyReason(LOADING);
  return claimForm();
}

// The results of actions.

/** If the form still waits for a value after the action with `claim` has failed, none will arrive. */
function abandonLoading(claim) {
  if (ownsForm(claim) && readOnlyReason === LOADING) {
    setReadOnlyReason(READ_FAILED_REASON);
  }
}

function markStored(claim, revision) {
  if (!ownsForm(claim)) {
    return;
  }

  savedText = claim.text;
  markTtlStored(claim.ttl, revision.deadline);
  setLoadedRevision(revision);
}

function markDeleted(claim) {
  if (!ownsForm(claim)) {
    return;
  }

  const hasTypedSince = valueField.value !== claim.text || ttlField.value !== claim.ttl.text;
  if (hasTypedSince) {
    savedText = "";
  } else {
    clearForm();
  }
  setLoadedRevision(null);
}

/** Shows a result of `readKey`. */
function showLoadedValue(claim, target, value) {
  if (!ownsForm(claim)) {
    return;
  }
  if (value === null) {
    // Name the node, because this message is still shown after the user has chosen another one.
    const place = nodes.length > 1 ? ` on ${nameOf(target.node)}` : "";
    showStatus(`no such key${place}`, "bad");

    // The user may type the key's first value.
    setLoadedRevision(null);
    makeEditable();
    return;
  }

  const { bytes, length, version, tag, deadline } = value;
  const text = bytes === null ? null : decodeText(bytes);
  const isBinary = bytes !== null && text === null;
  const preview = isBinary ? `, not text: ${formatBinaryPreview(bytes)}` : "";
  showStatus(formatCount(length, "byte") + preview, "", deadline);
  setEditorText(text ?? "");
  showDeadline(deadline);
  setLoadedRevision({ version, tag, deadline });

  if (bytes === null) {
    offerDownload(target, "it is too long to show");
  } else if (isBinary) {
    offerDownload(target, "it is not text");
  } else if (valueField.value !== text) {
    // A text area turns both CR and CR LF into LF.
    offerDownload(target, "editing would change its line endings (CR)");
  } else if (CONTROL_CHARS.test(text)) {
    offerDownload(target, "it contains invisible control characters");
  } else {
    makeEditable();
  }
}

/** Returns null unless `bytes` are valid UTF-8. */
function decodeText(bytes) {
  try {
    // `ignoreBOM` keeps a leading byte order mark, which the decoder would otherwise strip.
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

function formatBinaryPreview(bytes) {
  const preview = Array.from(bytes.slice(0, BINARY_PREVIEW_BYTES), formatHexByte).join(" ");
  return bytes.length > BINARY_PREVIEW_BYTES ? `${preview} …` : preview;
}
