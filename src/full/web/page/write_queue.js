// Sends the page's writes, in the order of their clicks for each key.
//
// Delete reads the value before it deletes. If that read is slow, a Put that is pressed later could overtake
// the delete, and be deleted too. So a write waits for the earlier writes of its key, and so does Get.
// Different keys never wait for each other.
//
// A write must not replace a value that the user has not seen, so it needs the revision that the page
// *knows*. At first, that is the one in the form. But a Put that waits for the user's earlier Put must expect
// the result of that one. So the waiting writes of a key share `known`, and each updates it.
//
// A write that times out ends the wait, although it may still take effect after the next write.
//
// Every write is shown from its click until it ends, and a failure is reported with its key.

// @ts-check

/** The kinds of write, with the words for one that is running, has succeeded, and has failed. */
const STORE = { running: "Storing", done: "Stored", failed: "Could not store" };
const DELETE = { running: "Deleting", done: "Deleted", failed: "Could not delete" };
const RESTORE = { running: "Restoring", done: "Restored", failed: "Could not restore" };

/** The writes that have not ended, oldest first, as `{ kind, target, claim, known, ended }`. */
const pendingWrites = new Set();

function lastPendingWrite(key) {
  return [...pendingWrites].findLast(write => isSameKey(write.target.key, key));
}

/** Whether the last write that the key is waiting for has this kind, and goes to the same node. */
function repeatsPendingWrite(kind, target) {
  const last = lastPendingWrite(target.key);
  return last?.kind === kind && last.target.node === target.node;
}

/**
 * Calls the async function `perform` with `known` when it is its turn. Returns a promise of what it threw, or
 * of null. `perform` may return a message, which replaces the usual words for a success. A Put passes its
 * `claim` (form.js), so that the next Put can tell whether it would store the same.
 */
function enqueueWrite(kind, target, perform, claim = null) {
  const previousWrite = lastPendingWrite(target.key);
  const known = previousWrite?.known ?? { revision: isCurrentKey(target.key) ? loadedRevision : undefined };

  const write = { kind, target, claim, known };
  write.ended = runWriteAfter(previousWrite, write, perform);
  pendingWrites.add(write);
  return write.ended;
}

async function runWriteAfter(previousWrite, write, perform) {
  const { kind, target } = write;
  const report = startReport(kind, target.key);
  await previousWrite?.ended;

  let failure = null;
  try {
    const message = await perform(write.known);
    reportSuccess(report, message, write.known.revision?.deadline ?? null);
  } catch (error) {
    reportFailure(report, error);
    failure = error;
  }

  pendingWrites.delete(write);
  reloadKeyList();
  refreshInspector();
  return failure;
}
