// The editor's Get, Put and New. Delete and Undo are in undo.js.
//
// The user goes on clicking and typing while a node is slow to respond. So an action has three parts:
//
// 1. At the click, it takes all that it needs from the document: its target (key_requests.js), and a claim
//    with the contents of the form (form.js). It asks before discarding text that is not stored.
// 2. It waits for the key's earlier writes (write_queue.js), and sends its requests.
// 3. It offers the result to the form, which ignores it if the user has moved on.

/** A longer value is offered as a download instead of being shown. */
const EDITABLE_BYTES_MAX = 1024 * 1024;

/** Whether the selected node could serve its clients when the page was last drawn. */
let wasNodeAvailable = true;

/** Loads the value of the current key at the user's request. */
function getValue() {
  const target = currentTarget();
  dismissOldReports();

  // A read that fails locks the form, which would keep the user from typing a first value.
  if (target.key.encoded === "") {
    showStatus("Type a key first.", "bad");
    return;
  }

  showStatus(`Reading ${quoteKey(target.key)} …`);
  loadValue(target);
}

/** Replaces the contents of the form. The target's key must be the current one. */
async function loadValue(target) {
  const claim = startLoading();
  await lastPendingWrite(target.key)?.ended;

  try {
    showLoadedValue(claim, target, await readKey(target, EDITABLE_BYTES_MAX));
  } catch (error) {
    if (ownsForm(claim)) {
      showStatus(error.message, "bad");
      abandonLoading(claim);
    }
  }

  reloadKeyList();
  refreshInspector();
}

/** Replaces the errors that the selected node gave while it was unreachable or not ready. */
function retryIfNodeHasRecovered() {
  const isNodeAvailable = isAvailable(selectedNode());
  const hasRecovered = isNodeAvailable && !wasNodeAvailable;
  wasNodeAvailable = isNodeAvailable;
  if (!hasRecovered) {
    return;
  }

  dropAdviceFromFailures();
  if (readOnlyReason === READ_FAILED_REASON) {
    loadValue(currentTarget());
  }
}

/** Stores the form as the value of the current key. */
function storeValue() {
  const target = currentTarget();
  if (!isEditable()) {
    return;
  }

  // On a node that hangs, each impatient click would delay the key's later writes by one more timeout.
  const pendingClaim = lastPendingWrite(target.key)?.claim;
  if (repeatsPendingWrite(STORE, target) && isFormAsClaimed(pendingClaim)) {
    renewClaim(pendingClaim);
    return;
  }

  const claim = claimForm();
  const perform = async known => {
    known.revision = await storeClaim(target, claim, known.revision);
    markStored(claim, known.revision);
  };
  enqueueWrite(STORE, target, perform, claim);
}

/**
 * Stores what the form held at the click that made `claim`, and returns the new revision. It asks first if
 * the key no longer has the revision `known`, or if another node has a newer copy.
 */
async function storeClaim(target, claim, known) {
  checkTarget(target);
  let deadline = dropIfPassed(deadlineOf(claim.ttl), target.key, "Store");

  // A key that the user has not read is expected to be new.
  if (conditionFor(target, known ?? null) !== undefined) {
    try {
      return await writeKey(target, claim.text, deadline, known ?? null);
    } catch (error) {
      if (error.status !== PRECONDITION_FAILED) {
        throw error;
      }
    }
  }

  // The key has changed, or the node cannot check that.
  let expected = await readBeforeOverwrite(target, known, deadline);

  // The deadline may have passed while a question was open. That takes one more question, during which the
  // key may change again.
  if (hasPassed(deadline)) {
    deadline = dropIfPassed(deadline, target.key, "Store");
    if (expected !== ANY_REVISION) {
      expected = await readBeforeOverwrite(target, expected, deadline);
    }
  }
  return writeKey(target, claim.text, deadline, expected);
}

/** Returns `deadline` unless it has passed. Then it returns null if the user agrees, and otherwise throws. */
function dropIfPassed(deadline, key, verb) {
  if (!hasPassed(deadline)) {
    return deadline;
  }
  if (!confirm(`The time to live of ${quoteKey(key)} has run out. ${verb} it so that it never expires?`)) {
    throw new Error("its time to live has run out");
  }
  return null;
}

// Input.

function startNewKey() {
  if (!confirmDiscard()) {
    return;
  }

  byId("name").value = "";
  dismissOldReports();
  clearForm();
  clearSelection();
  byId("name").focus();
}

/** By default, Enter in the key field would submit the form and so overwrite the key. Read it instead. */
function handleKeyFieldKeydown(event) {
  if (event.key !== "Enter") {
    return;
  }

  event.preventDefault();
  if (isForInputMethod(event)) {
    return;
  }

  if (isDirty()) {
    byId("value").focus();
  } else {
    getValue();
  }
}

function initEditor() {
  byId("editor").addEventListener("submit", event => {
    event.preventDefault();
    storeValue();
  });
  byId("get").addEventListener("click", () => {
    if (currentKey() === "" || confirmDiscard()) {
      getValue();
    }
  });
  setButtonAction(byId("delete"), deleteValue);
  byId("new").addEventListener("click", startNewKey);
  byId("name").addEventListener("keydown", handleKeyFieldKeydown);
  byId("value").addEventListener("keydown", event => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && !isForInputMethod(event)) {
      byId("put").click();
    }
  });

  // When the user comes Back, WebKit resets each field that has `autocomplete="off"` to its default value.
  // The form would lose its key and its seconds, and the next Put would make the value permanent.
  window.addEventListener("pagehide", () => {
    for (const field of document.querySelectorAll("input")) {
      field.defaultValue = field.value;
    }
  });

  // Cancelling this event makes the browser ask before it leaves the page.
  window.addEventListener("beforeunload", event => {
    if (isDirty()) {
      event.preventDefault();
    }
  });
}
