// The form's field for the seconds that a value has to live. An empty field means that it never expires.
//
// A write replaces the expiry along with the value. Say a user loads a session with 60 seconds left, and
// edits it for 20. After Put, it must have neither forever nor 60 seconds to live, but 40. So a *loaded*
// number stands for a deadline, and belongs to its key. A number that the user has *edited* counts from the
// Put.

// @ts-check

/** About 31,700 years. Ten times as many would no longer fit in a number exactly, as milliseconds. */
const TTL_SECONDS_MAX = 1e12;

const ttlField = /** @type {HTMLInputElement} */ (byId("ttl"));

/** The field's text when it was last loaded or stored, or null if any text counts as an edit. */
let savedTtlText = "";

/** The deadline that `savedTtlText` stands for, or null. */
let savedDeadline = null;

function showDeadline(deadline) {
  savedDeadline = deadline;
  savedTtlText = deadline === null ? "" : String(secondsUntil(deadline));
  ttlField.value = savedTtlText;
}

function isTtlEdited() {
  return ttlField.value !== savedTtlText;
}

/** Clears a loaded number, and keeps an edited one. */
function detachTtl() {
  const typedText = isTtlEdited() ? ttlField.value : "";
  showDeadline(null);
  ttlField.value = typedText;
}

/** Returns the field as it is now, for the functions below. */
function captureTtl() {
  return { text: ttlField.value, isEdited: isTtlEdited(), deadline: savedDeadline };
}

/** Returns the deadline of a value that is stored now, or null for none. Throws if the text is invalid. */
function deadlineOf({ text, isEdited, deadline }) {
  if (!isEdited) {
    return deadline;
  }

  const digits = text.trim();
  if (digits === "") {
    return null;
  }
  if (!/^\d+$/.test(digits) || Number(digits) === 0) {
    throw new Error("the seconds to live must be a whole number above 0, or empty for no expiry");
  }
  if (Number(digits) > TTL_SECONDS_MAX) {
    const limit = formatNumber(TTL_SECONDS_MAX);
    throw new Error(`the seconds to live must be at most ${limit}, or empty for no expiry`);
  }
  return { at: Date.now() + Number(digits) * 1000, endMs: null };
}

/** Notes that `ttl` has been stored as `deadline`. What the user has typed since then remains an edit. */
function markTtlStored(ttl, deadline) {
  if (ttlField.value === ttl.text) {
    showDeadline(deadline);
  } else {
    savedTtlText = null;
  }
}

function initTtlField() {
  // Typing 60 over a loaded 60 is an edit too: it asks for a new minute.
  ttlField.addEventListener("input", () => {
    if (savedDeadline !== null) {
      savedTtlText = null;
    }
  });
}
