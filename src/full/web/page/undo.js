// Delete and Undo.
//
// Delete usually asks for no confirmation, so Undo is the protection against a wrong click. Delete first
// reads the value, and the page keeps that *copy*, whichever key or node the user goes on to.
//
// - A copy is dropped only when it has been restored, or when a later click has deleted another value. So
//   there is usually one.
// - The page keeps several copies if it cannot tell which value was deleted last. That happens when two
//   deletes run at the same time, or when a delete has failed but may have taken effect.
// - Delete removes only the value that it has copied, and Undo restores only a key that is missing. Both
//   read the key first, and make their write conditional on the result where they can (remote_changes.js).
//   If that read fails, or the key changes faster than it can be copied, Delete asks whether to go on.
// - A question can be open for minutes, so Delete reads the key again after each answer, on every node.

// @ts-check

/** An attempt takes a few round trips, so only a key that is written about as often fails all of them. */
const DELETE_ATTEMPTS_MAX = 3;

/** The copies, newest first and at most one for each key. See `readCopy`. */
let deletedCopies = [];

async function deleteValue() {
  const target = currentTarget();
  if (repeatsPendingWrite(DELETE, target) || !confirmDiscard()) {
    return;
  }

  const claim = claimForm();
  const olderCopies = deletedCopies;
  const failure = await enqueueWrite(DELETE, target, async known => {
    const message = await copyAndDelete(target, known.revision, olderCopies);
    known.revision = null;
    return message;
  });
  if (failure === null) {
    markDeleted(claim);
  } else {
    abandonLoading(claim);
  }
}

/**
 * Copies the key's value for Undo, and deletes it. Asks first if it cannot be copied, or is not the value
 * that the user has seen. Returns a message for `enqueueWrite`, or null for the usual one.
 *
 * `known` is the revision in the form: null if the key had no value, `undefined` if not read. `olderCopies`
 * are dropped once a new copy replaces them.
 */
async function copyAndDelete(target, known, olderCopies) {
  // If no request can be sent, do not ask whether to delete the key without a copy.
  checkTarget(target);
  const hasReadKey = known !== undefined;

  // One question is enough to draw the user's attention to a reload, whatever the answer is.
  const isUnseen = known?.isUnseen === true;
  if (isUnseen) {
    known.isUnseen = false;
  }

  // A newer value on another node leads to a question in any case, and the key is copied after that.
  const survey = await surveyNodes(target);
  const copy = findNewerValue(survey) === undefined ? await readCopyOrAsk(target) : undefined;

  // A user who has not read the key means whatever value it has, and can still undo the delete. Nor is there
  // anything to ask if the key has no value.
  const hasChanged = hasReadKey && Boolean(copy) && (isUnseen || copy.version !== known?.version);

  // This includes a write that the page has shown while it waited for the copy.
  const newer = findNewerValue(survey, copy);

  if (hasChanged) {
    askAboutChange(target, known, "Delete it anyway?");
  } else if (newer !== undefined) {
    askAboutNewerCopy(target, newer, "Delete it anyway?");
  } else if (copy === undefined) {
    return deleteAndKeep(target, copy, hasReadKey ? known : ANY_REVISION, olderCopies);
  } else {
    return deleteAndKeep(target, copy, copy, olderCopies);
  }
  return deleteLatestValue(target, olderCopies);
}

/**
 * Deletes whatever value the key has by now. A delete without a condition could remove a newer value than
 * the copy, so this starts over whenever another write comes between the read and the delete.
 */
async function deleteLatestValue(target, olderCopies) {
  for (let attempt = 0; attempt < DELETE_ATTEMPTS_MAX; attempt++) {
    const survey = await surveyNodes(target);
    const newer = findNewerValue(survey);
    const copy = await readCopyOrAsk(target, newer?.node);

    const isCopyOutdated = versionOf(findNewerValue(survey, copy)?.record) > versionOf(newer?.record);
    if (isCopyOutdated) {
      continue;
    }

    try {
      return await deleteAndKeep(target, copy, copy ?? ANY_REVISION, olderCopies);
    } catch (error) {
      if (error.status !== PRECONDITION_FAILED) {
        throw error;
      }
    }
  }

  const problem = "changes faster than the page can copy it";
  if (!confirm(`${quoteKey(target.key)} ${problem}, so Undo may restore an older value. Go on?`)) {
    throw new Error(`the key ${problem}`);
  }
  return deleteAndKeep(target, await readCopy(target), ANY_REVISION, olderCopies);
}

/**
 * Like `readCopy`, but if that fails, this asks whether to go on, and then reads once more. Returns
 * `undefined` if the key is still unreadable.
 */
async function readCopyOrAsk(target, newerHolder = undefined) {
  try {
    return await readCopy(target, newerHolder);
  } catch (error) {
    askAfterFailedRead(target.key, error, "Undo cannot restore it. Delete it anyway?");
  }

  const newer = findNewerValue(await surveyNodes(target));
  return readCopy(target, newer?.node).catch(() => undefined);
}

/**
 * Returns a result of `readKey`, with the `key`, and whether an Undo has sent it. Returns null if neither
 * node has a value. `newerHolder` is the node of `findNewerValue`.
 */
async function readCopy({ key, node }, newerHolder = undefined) {
  for (const holder of newerHolder === undefined ? [node] : [newerHolder, node]) {
    const value = await readKey({ key, node: holder });
    if (value !== null) {
      return { ...value, key, wasSent: false };
    }
  }
  return null;
}

/**
 * Deletes the key, and keeps `copy` unless the delete has certainly had no effect. `expected` is the delete's
 * condition: a revision, or `ANY_REVISION` for none. `copy` is `undefined` if the key was unreadable. If it
 * is null, the key had no value, and the delete always expects a missing key.
 */
async function deleteAndKeep(target, copy, expected, olderCopies) {
  if (copy === undefined) {
    await deleteKey(target, expected);
    return null;
  }
  if (copy === null) {
    // In eventual mode, another node may have a value that the page has not seen.
    await deleteKey(target, null);
    return `${quoteKey(target.key)} was already missing on ${nameOf(target.node)}.`;
  }

  try {
    await deleteKey(target, expected);
  } catch (error) {
    if (!await mayHaveDeleted(target, error)) {
      throw error;
    }

    keepCopy(copy);
    throw new UnknownOutcomeError(error.message);
  }

  keepCopy(copy);
  dropCopies(olderCopies);
  return null;
}

/**
 * If a connection breaks after the delete, the browser resends the request by itself. So a refusal can be the
 * response to a second attempt: the node has died since, or the first attempt has made the condition false.
 */
async function mayHaveDeleted(target, error) {
  if (error.status === PRECONDITION_FAILED) {
    return await readKey(target, 0).catch(() => null) === null;
  }
  return error instanceof UnknownOutcomeError || error.status === UNAVAILABLE;
}

async function undoDelete(copy) {
  const target = { key: copy.key, node: selectedNode() };
  if (repeatsPendingWrite(RESTORE, target)) {
    return;
  }

  // A second delete of this key may be ahead in the queue, and will replace the copy. So look the copy up
  // again after the wait.
  const failure = await enqueueWrite(RESTORE, target, async known => {
    known.revision = await restore(target, findCopy(copy.key) ?? copy);
  });
  if (failure === null && isCurrentKey(target.key) && !isDirty()) {
    loadValue(target);
  }
}

/** Returns the revision that the key has afterwards. */
async function restore(target, copy) {
  // Ask the nodes, because the last poll may be out of date.
  let survey = await surveyNodes(target);
  let current = await readKey(target, copy.bytes.length);

  let { deadline } = copy;
  if (current === null && hasPassed(deadline)) {
    deadline = dropIfPassed(deadline, target.key, "Restore");

    // The question may have been open for minutes.
    survey = await surveyNodes(target);
    current = await readKey(target, copy.bytes.length);
  }

  if (current === null) {
    const newer = findNewerValue(survey);
    if (newer !== undefined) {
      throw new Error(`the key has a newer value on ${nameOf(newer.node)}`);
    }

    copy.wasSent = true;
    const revision = await writeKey(target, copy.bytes, deadline, null);
    dropCopies([copy]);
    return revision;
  }

  if (current.version === copy.version) {
    throw new Error(`${nameOf(target.node)} still has the value`);
  }
  if (!isRestoredCopy(current, copy)) {
    throw new Error("the key has a new value");
  }
  dropCopies([copy]);
  return current;
}

/**
 * An Undo may take effect although its response is lost. But if no Undo has sent the copy, equal bytes may
 * be a value that the delete has yet to reach.
 */
function isRestoredCopy(value, { bytes, wasSent }) {
  return wasSent && value.length === bytes.length && bytes.every((byte, i) => byte === value.bytes[i]);
}

// The copies, and their buttons.

function findCopy(key) {
  return deletedCopies.find(copy => isSameKey(copy.key, key));
}

function keepCopy(copy) {
  const replaced = findCopy(copy.key);
  deletedCopies = [copy, ...deletedCopies.filter(other => other !== replaced)];
  renderUndoButtons();
}

function dropCopies(copies) {
  const focused = /** @type {HTMLElement} */ (document.activeElement);
  deletedCopies = deletedCopies.filter(copy => !copies.includes(copy));
  renderUndoButtons();

  // Otherwise a user of the keyboard would have to start again at the top of the page.
  if (focused.hidden || !focused.isConnected) {
    byId("get").focus();
  }
}

function renderUndoButtons() {
  const [newest, ...older] = deletedCopies;

  byId("undo").hidden = newest === undefined;
  if (newest !== undefined) {
    updateUndoButton(byId("undo"), newest);
  }

  syncChildren(byId("older-undos"), older, {
    keyOf: copy => copy.key.encoded,
    create: parent => appendElement(parent, "button", { type: "button", class: "undo" }),
    update: updateUndoButton,
  });
}

function updateUndoButton(button, copy) {
  setText(button, `Undo the delete of ${quoteKey(copy.key)}`);
  setButtonAction(button, () => undoDelete(copy));
}
