// The buttons and colours that a node's page and the demo have in common. See also theme.css.

/** The number of term colours in the style sheet, whose classes are `term0` to `term4`. */
const TERM_COLOUR_COUNT = 5;

/** Returns the CSS class that gives an element the colour of a Raft term. */
function termClass(term) {
  return `term${term % TERM_COLOUR_COUNT}`;
}

/**
 * Makes a button run `action`, or nothing if that is null. A button that injects a fault turns into the
 * one that repairs it, so the second click of a double click is ignored.
 *
 * If `action` returns a promise, the button looks busy until that is settled.
 */
function setButtonAction(button, action) {
  button.onclick = async event => {
    if (event.detail >= 2) {
      return;
    }

    countRunningActions(button, 1);
    try {
      await action?.();
    } finally {
      countRunningActions(button, -1);
    }
  };
}

/** A busy button still works, because it may stand for another action by now. So several can be running. */
function countRunningActions(button, change) {
  const count = Number(button.dataset.running ?? 0) + change;
  button.dataset.running = count;
  button.setAttribute("aria-busy", count > 0);
}

/** Appends the button that cuts and heals a link, which shows a pair of scissors. */
function createLinkButton(parent) {
  const button = appendElement(parent, "button", { type: "button", class: "scissors" });

  const icon = button.appendChild(document.createElementNS(SVG_NAMESPACE, "svg"));
  icon.setAttribute("viewBox", "0 0 16 16");
  appendElement(icon, "circle", { cx: 4, cy: 4.5, r: 2 });
  appendElement(icon, "circle", { cx: 4, cy: 11.5, r: 2 });
  appendElement(icon, "path", { d: "M5.6 5.7 14 12.5M5.6 10.3 14 3.5" });
  return button;
}

/** `names` are the link's two ends. A click calls `change` with "cut" or "heal". */
function updateLinkButton(button, { names, isCut, change }) {
  const action = isCut ? "heal" : "cut";

  button.title = `${capitalize(action)} the link between ${formatList(names)}`;
  button.setAttribute("aria-label", button.title);
  button.classList.toggle("cut", isCut);
  setButtonAction(button, () => change(action));
}

/** Fills `nav` with a button for each of `tabs`, which have an `id` and a `name`. `activeTab` is pressed. */
function renderTabs(nav, tabs, activeTab, open) {
  syncChildren(nav, tabs, {
    keyOf: tab => tab.id,
    create: (parent, tab) => appendElement(parent, "button", { type: "button", id: tab.id }, tab.name),
    update: (button, tab) => {
      button.setAttribute("aria-pressed", tab === activeTab);
      button.onclick = () => open(tab);
    },
  });
}
