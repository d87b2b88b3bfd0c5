// Finds a write to a key that another node has, and that the editor's node lacks.
//
// In eventual mode, a client may store "blue" on B while the link to A is cut. The user's Put or Delete on A
// is later, so it would replace "blue" once the link is healed. So the page first reads the other nodes,
// which it reaches even across a cut link.
//
// B may hang just then. If the page has shown "blue", the user still expects a question. So a node that
// cannot be read counts with the record that it reported last. One that has reported none causes no question:
// otherwise, every write would need one for as long as a node is down.
//
// A may be slow too, and the page may show "blue" only while it waits for A. So reading and deciding are two
// steps: `surveyNodes` reads, and `findNewerCopy` decides after the action's last wait.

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

function recallRecord(node, key) {
  return node.rememberedRecords.get(decodeBytes(key.encoded)) ?? null;
}

/** Returns the node's record of the key, or the remembered one if the node does not reply, or null. */
async function readOrRecallRecord(node, key) {
  const recall = () => recallRecord(node, key);

  // A node that is known to hang would delay every write by a timeout.
  return isUnreachable(node) ? recall() : fetchJson(node, `/records/${key.encoded}`).catch(recall);
}

/**
 * Reads the key's record on every node, and returns a *survey* for `findNewerCopy`. Returns null in Raft mode
 * and for a single node, which have no conflicting copies.
 */
async function surveyNodes({ key, node: targetNode }) {
  if (isRaftMode() || nodes.length === 1) {
    return null;
  }

  const shownVersions = new Map(nodes.map(node => [node, versionOf(recallRecord(node, key))]));

  const others = nodes.filter(node => node !== targetNode);
  const reads = others.map(async node => ({ node, record: await readOrRecallRecord(node, key) }));
  const copies = await Promise.all(reads);

  // The target is read last, so that a write which is spreading from it is not taken for one that it lacks.
  const own = await readOrRecallRecord(targetNode, key);
  return { key, shownVersions, copies, own };
}

/**
 * Returns the key's newest copy as `{ node, record }`, if the survey's target had an older one with other
 * contents. The record is a value or a tombstone. If the action has read a `revision` since the survey, the
 * copy must be newer than that too.
 */
function findNewerCopy(survey, revision = null) {
  if (survey === null) {
    return undefined;
  }
  const { key, shownVersions, copies, own } = survey;

  // Only what the page has shown since the survey began adds to it. An earlier record may be long gone.
  const remembered = nodes.map(node => ({ node, record: recallRecord(node, key) }));
  const shownSince = remembered.filter(({ node, record }) => versionOf(record) !== shownVersions.get(node));

  const candidates = [...copies, ...shownSince];
  const newest = candidates.sort((a, b) => compareStrings(versionOf(a.record), versionOf(b.record))).at(-1);

  const version = versionOf(newest.record);
  const isNewer = version > versionOf(own) && version > (revision?.version ?? "");
  return isNewer && !haveSameContents(newest.record, own) ? newest : undefined;
}

/** Returns the result of `findNewerCopy`, if that copy is a value. */
function findNewerValue(survey, revision = null) {
  const newer = findNewerCopy(survey, revision);
  return isLiveRecord(newer?.record) ? newer : undefined;
}

/** Whether two records are known to have the same value and expiry, or both have no value. */
function haveSameContents(a, b) {
  if (!isLiveRecord(a) || !isLiveRecord(b)) {
    return isLiveRecord(a) === isLiveRecord(b);
  }
  return a.value_hex === b.value_hex && a.end_ms === b.end_ms && !isCutShort(a) && !isCutShort(b);
}

/** Throws unless the user says yes to `question`. `newer` is from `findNewerCopy`. */
function askAboutNewerCopy({ key, node }, newer, question) {
  const change = isLiveRecord(newer.record) ? "has a newer value" : "has been deleted or has expired";
  const problem = `${change} on ${nameOf(newer.node)}`;
  const delay = newer.node === node ? "" : `, which may not have reached ${nameOf(node)}`;
  if (!confirm(`${quoteKey(key)} ${problem}${delay}. ${question}`)) {
    throw new Error(`the key ${problem}`);
  }
}
