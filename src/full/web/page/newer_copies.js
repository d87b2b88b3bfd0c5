// Finds a write to a key that another node has, and that the editor's node lacks.
//
// In eventual mode, a client may store "blue" on B while the link to A is cut. The user's Put or Delete on A
// is later, so it would replace "blue" once the link is healed. So the page first reads the other nodes,
// which it reaches even across a cut link.
//
// B may hang just then. If the page has shown "blue", the user still expects a question. So a node that
// cannot be read counts with the record that it reported last. One that has reported none causes no question:
// otherwise, every write would need one for as long as a node is down.

// @ts-check

/** How many keys' records the page remembers for each node. That is ten pages of the table. */
const REMEMBERED_RECORDS_MAX = 1000;

/** Notes a record that the table or the inspector is about to show. */
function rememberRecord({ rememberedRecords }, encodedKey, record) {
  // A map keeps the order of insertion, so its first key is the one that was read longest ago.
  const keyBytes = decodeBytes(encodedKey);
  rememberedRecords.delete(keyBytes);
  rememberedRecords.set(keyBytes, record);

  if (rememberedRecords.size > REMEMBERED_RECORDS_MAX) {
    rememberedRecords.delete(rememberedRecords.keys().next().value);
  }
}

/** Returns the node's record of the key, or the remembered one if the node does not reply, or null. */
async function readOrRecallRecord(node, key) {
  const recall = () => node.rememberedRecords.get(decodeBytes(key.encoded)) ?? null;

  // A node that is known to hang would delay every write by a timeout.
  return isUnreachable(node) ? recall() : fetchJson(node, `/records/${key.encoded}`).catch(recall);
}

/**
 * Returns the key's newest copy as `{ node, record }`, if the target has an older one with other contents.
 * The record is a value or a tombstone.
 */
async function findNewerCopy({ key, node: targetNode }) {
  if (isRaftMode()) {
    return undefined;
  }

  const others = nodes.filter(node => node !== targetNode);
  const reads = others.map(async node => ({ node, record: await readOrRecallRecord(node, key) }));
  const copies = await Promise.all(reads);
  const newest = copies.sort((a, b) => compareStrings(versionOf(a.record), versionOf(b.record))).at(-1);
  if (!newest?.record) {
    return undefined;
  }

  // The target is read last, so that a write which is spreading from it is not taken for one that it lacks.
  const own = await readOrRecallRecord(targetNode, key);
  const isNewer = versionOf(newest.record) > versionOf(own);
  return isNewer && !haveSameContents(newest.record, own) ? newest : undefined;
}

/** Whether two records are known to have the same value and expiry, or both have no value. */
function haveSameContents(a, b) {
  if (!isLiveRecord(a) || !isLiveRecord(b)) {
    return isLiveRecord(a) === isLiveRecord(b);
  }
  return a.value_hex === b.value_hex && a.end_ms === b.end_ms && !isCutShort(a) && !isCutShort(b);
}

/** Returns the node of `findNewerCopy`, if that copy is a value. */
async function findNewerHolder(target) {
  const newer = await findNewerCopy(target);
  return isLiveRecord(newer?.record) ? newer.node : undefined;
}

/** Throws unless the user says yes to `question`. `newer` is from `findNewerCopy`. */
function askAboutNewerCopy({ key, node }, newer, question) {
  const change = isLiveRecord(newer.record) ? "has a newer value" : "has been deleted or has expired";
  const problem = `${change} on ${nameOf(newer.node)}`;
  if (!confirm(`${quoteKey(key)} ${problem}, which may not have reached ${nameOf(node)}. ${question}`)) {
    throw new Error(`the key ${problem}`);
  }
}
