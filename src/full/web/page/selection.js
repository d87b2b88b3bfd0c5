// Which key and which node the user is working with.
//
// The *current key* is either picked from the list or typed into the key field. A picked key is
// addressed by its exact bytes rather than by the field's text, because a text field cannot hold every
// key. The URL's fragment follows the current key, so a link to the page can name a key.

/** A node refuses a request whose URL and headers together are longer than this. */
const HTTP_HEAD_BYTES_MAX = 16 * 1024;

/** The key that was picked from the list or named by the URL (see `parseKey`). Null for a typed key. */
let selectedKey = null;

/** The nodes that "Send to node" offers: the members, and the selected node even if it has left. */
let nodeChoices = [];

/** Returns the node that the key list and the editor send their requests to. Only the user changes it. */
function selectedNode() {
  // The selector is empty until the first poll. After the local node restarts, it briefly has the old id.
  return nodeChoices.find(node => idOf(node) === byId("node-select").value) ?? localNode;
}

/** Returns the member that takes over from a node that has left, or `undefined` if there is none yet. */
function findSuccessor(node) {
  // An in-memory node restarts with a new id, but at the same address.
  return nodes.find(member => idOf(member) === idOf(node) || addressOf(member) === addressOf(node));
}

function renderNodeSelect() {
  let selected = selectedNode();
  if (hasLeft(selected)) {
    selected = findSuccessor(selected) ?? selected;
  }

  // If the selected option were removed, the browser would silently select another. Each id gets one option.
  const choicesById = new Map([...nodes, selected].map(node => [idOf(node), node]));
  nodeChoices = [...choicesById.values()];

  const select = byId("node-select");
  syncChildren(select, nodeChoices, {
    keyOf: idOf,
    create: parent => appendElement(parent, "option"),
    update: updateNodeOption,
  });
  if (select.value !== idOf(selected)) {
    select.value = idOf(selected);
  }
  byId("options").classList.toggle("no-choice", nodeChoices.length === 1);
}

function updateNodeOption(option, node) {
  option.value = idOf(node);

  if (hasLeft(node)) {
    // "localhost:8081 (gone)" would not fit in the selector. `nameOf` shortens only the names of members.
    setText(option, `${addressOf(node).replace(/^localhost:/, "")} (gone)`);
  } else {
    const suffix = node === localNode ? " (this node)" : "";
    setText(option, nameOf(node) + suffix);
  }
}

/** Returns the current key, percent-encoded. */
function currentKey() {
  return selectedKey ? selectedKey.encoded : encodeURIComponent(byId("name").value);
}

/**
 * Whether a key is "." or "..". A browser resolves these as steps in the URL's path, even if they are
 * percent-encoded, so it cannot send a request for such a key.
 */
function isDotSegment(encodedKey) {
  const key = encodedKey.replaceAll("%2E", ".");
  return key === "." || key === "..";
}

function fitsInUrl(encodedKey) {
  return encodedKey.length < HTTP_HEAD_BYTES_MAX && !isDotSegment(encodedKey);
}

/** Returns the key and the node to which an action applies if it is clicked now. */
function currentTarget() {
  return { key: parseKey(currentKey()), node: selectedNode() };
}

function isCurrentKey(key) {
  return isSameKey(key, parseKey(currentKey()));
}

/** Returns the percent-encoded key whose records are polled, or null if there is no such key. */
function inspectedKey() {
  const key = currentKey();
  if (key === "" || !fitsInUrl(key)) {
    return null;
  }
  return key;
}

/** Makes `key` the current key and loads its value, unless the user wants to keep unsaved text. */
function selectKey(key) {
  if (!confirmDiscard()) {
    // If a change of the URL led here, change it back.
    updateUrlHash();
    return;
  }

  setCurrentKey(key);
  getValue();
}

/** Makes `key` the current key, with an empty form. */
function setCurrentKey(key) {
  // Editing a label with escapes would name a different key, one that contains backslashes.
  selectedKey = key;
  byId("name").value = key.label;
  byId("name").readOnly = !key.isPlainText;
  clearForm();
  showStatus("");

  keyList.seeksSelectedKey = true;
  renderKeyList();
  refreshInspector();
}

/** Makes the text of the key field the current key. */
function clearSelection() {
  selectedKey = null;
  byId("name").readOnly = false;

  detachForm();
  showStatus("");
  reattachForm();
  renderKeyList();
  refreshInspector();
}

function updateUrlHash() {
  const key = inspectedKey();
  const hash = key === null ? "" : `#${key}`;
  if (location.hash !== hash) {
    history.replaceState(null, "", location.pathname + location.search + hash);
  }
}

function selectKeyFromUrl() {
  // Encode the fragment afresh. In the path of a request, "junk?" and "x/../junk" would name the key "junk".
  const key = parseKey(encodeBytes(decodeBytes(location.hash.slice(1))));
  if (key.encoded !== "" && !isCurrentKey(key)) {
    selectKey(key);
  }
}

function initSelection() {
  byId("name").addEventListener("input", clearSelection);

  // Choosing a node must not read the key again. Put would then overwrite that node's value without asking.
  byId("node-select").addEventListener("change", reloadKeyList);
  window.addEventListener("hashchange", selectKeyFromUrl);
}
