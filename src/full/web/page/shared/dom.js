// Helpers for building and updating the document.
//
// Anyone who can write to the store chooses the keys and values that this page displays. So keys,
// values and everything else that comes from a node are inserted as text, never as markup.

// This file comes first in the page's script, so the directive applies to all the files.
"use strict";

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

function byId(id) {
  return document.getElementById(id);
}

/** Creates an element, appends it to `parent` and returns it. Inside an SVG, it is an SVG element. */
function appendElement(parent, tag, attributes = {}, text = "") {
  const element = parent instanceof SVGElement
    ? document.createElementNS(SVG_NAMESPACE, tag)
    : document.createElement(tag);

  for (const [name, value] of Object.entries(attributes)) {
    element.setAttribute(name, value);
  }
  element.textContent = text;
  return parent.appendChild(element);
}

/**
 * Sets an element's text, unless it has that text already. The page is redrawn every second, and a
 * screen reader would otherwise announce an unchanged status each time.
 */
function setText(element, text) {
  if (element.textContent !== text) {
    element.textContent = text;
  }
}

/** Like `setText`, but lets a `host:port` address that is too wide wrap before the port. */
function setAddressText(element, address) {
  if (element.textContent === address) {
    return;
  }

  const match = address.match(/^(?<host>.*:)(?<port>\d+)$/);
  const { host, port } = match?.groups ?? { host: address, port: "" };
  element.replaceChildren(host, document.createElement("wbr"), port);
}

/**
 * Gives `parent` exactly one child for each of `items`, in the same order. UI frameworks call this
 * keyed reconciliation.
 *
 * - `keyOf(item)` identifies an item from one call to the next.
 * - `create(parent, item)` appends and returns the child for a new item.
 * - `update(child, item)`, if given, is called for every child, new or not.
 *
 * Existing children are reused. Rebuilding the list would lose the keyboard focus, and would lose a
 * click if a button were replaced between the press and the release.
 */
function syncChildren(parent, items, { keyOf, create, update = null }) {
  // A child that is moved loses the focus, and is announced again in a live region. Removing the obsolete
  // children first lets the others stay where they are.
  const wantedKeys = new Set(items.map(item => String(keyOf(item))));
  const unusedChildren = new Map();
  for (const child of [...parent.children]) {
    const { key } = child.dataset;
    if (wantedKeys.has(key) && !unusedChildren.has(key)) {
      unusedChildren.set(key, child);
    } else {
      child.remove();
    }
  }

  for (const [index, item] of items.entries()) {
    const key = String(keyOf(item));
    const child = unusedChildren.get(key) ?? create(parent, item);
    unusedChildren.delete(key);
    child.dataset.key = key;

    const childAtIndex = parent.children[index] ?? null;
    if (childAtIndex !== child) {
      parent.insertBefore(child, childAtIndex);
    }
    update?.(child, item);
  }
}

/** Whether a key belongs to an input method, which composes a word in a script such as Japanese. */
function isForInputMethod(event) {
  // Safari has already cleared `isComposing` for the key that ends the word, but still gives it this code.
  return event.isComposing || event.keyCode === 229;
}

/** Shows the outcome of an action, which is a message or an `Error`. */
function showOutcome(element, outcome) {
  const isError = outcome instanceof Error;
  setText(element, isError ? outcome.message : outcome);
  element.classList.toggle("bad", isError);
}
