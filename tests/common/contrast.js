// Runs in a page, for `Browser::assert_all_text_is_readable`. It computes the contrast between each visible
// text and what lies behind it, as the Web Content Accessibility Guidelines define it.

/** What those guidelines ask of small text. */
const CONTRAST_MIN = 4.5;

const TERM_VARIABLES = ["--term0", "--term1", "--term2", "--term3", "--term4"];

/** A canvas converts any notation of a colour to sRGB, and blends it with what is already there. */
const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });

/** Returns the luminance of `layers`, which are `{ colour, opacity }`, painted from first to last. */
function luminanceOf(layers) {
  for (const { colour, opacity } of [{ colour: "white", opacity: 1 }, ...layers]) {
    canvas.globalAlpha = opacity;
    canvas.fillStyle = colour;
    canvas.fillRect(0, 0, 1, 1);
  }

  const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data].map(byte => {
    const value = byte / 255;
    return value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4;
  });
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

/** Returns the layers behind the text of `element`, and the opacity that it has with its ancestors'. */
function backdropOf(element) {
  if (element === null) {
    return { layers: [], opacity: 1 };
  }

  const style = getComputedStyle(element);
  const parent = backdropOf(elementBehind(element));
  const opacity = parent.opacity * Number(style.opacity);

  // A gradient counts as its first colour, which is its strongest. In a diagram, the rectangles of a row lie
  // behind its texts.
  const gradientColour = style.backgroundImage.match(/(color|rgba?)\([^)]*\)/)?.[0];
  const fills = rectanglesBehind(element).map(rectangle => getComputedStyle(rectangle).fill);
  const colours = [style.backgroundColor, gradientColour, ...fills];

  const layers = colours.filter(Boolean).map(colour => ({ colour, opacity }));
  return { layers: [...parent.layers, ...layers], opacity };
}

/** That is the parent, unless `element` has been positioned below it, like a log entry that was replaced. */
function elementBehind(element) {
  const parent = element.parentElement;
  const hangsBelow = getComputedStyle(element).position === "absolute"
    && element.getBoundingClientRect().top >= parent.getBoundingClientRect().bottom;
  return hangsBelow ? parent.parentElement : parent;
}

function rectanglesBehind(element) {
  if (!element.matches("text")) {
    return [];
  }
  const selector = element.matches(".label") ? ":scope > :is(.band, .box)" : ":scope > .band";
  return [...element.parentElement.querySelectorAll(selector)];
}

/** Returns the style of each text that `element` itself shows. */
function textStylesOf(element) {
  const styles = [];
  const hasText = [...element.childNodes].some(child => child instanceof Text && child.data.trim() !== "");
  if (hasText || element.matches("input, textarea, select")) {
    styles.push(getComputedStyle(element));
  }
  if (element.matches("[placeholder]")) {
    styles.push(getComputedStyle(element, "::placeholder"));
  }

  const generated = ["::before", "::after"].map(name => getComputedStyle(element, name));
  return [...styles, ...generated.filter(style => /^".+"/.test(style.content))];
}

function findFaintTexts() {
  for (const animation of document.getAnimations()) {
    animation.cancel();
  }

  const faint = [];
  for (const element of document.body.querySelectorAll("*")) {
    if (!element.checkVisibility({ visibilityProperty: true, opacityProperty: true })) {
      continue;
    }

    for (const style of textStylesOf(element)) {
      const { layers, opacity } = backdropOf(element);
      const colour = element instanceof SVGElement ? style.fill : style.color;
      const back = luminanceOf(layers) + 0.05;
      const front = luminanceOf([...layers, { colour, opacity }]) + 0.05;

      const contrast = Math.max(front / back, back / front);
      if (contrast < CONTRAST_MIN) {
        const name = `${element.localName}#${element.id}.${element.classList}`;
        faint.push(`${contrast.toFixed(2)} for ${colour} in ${element.parentElement.classList} > ${name}`);
      }
    }
  }
  return faint;
}

/** The page happens to show some terms, but any other could be in their place. So this tries every colour. */
window.findFaintTextsInAnyTerm = () => {
  const root = document.documentElement;
  const colours = TERM_VARIABLES.map(name => getComputedStyle(root).getPropertyValue(name));

  const faint = [];
  for (const colour of colours) {
    for (const name of TERM_VARIABLES) {
      root.style.setProperty(name, colour);
    }
    faint.push(...findFaintTexts());
  }

  for (const name of TERM_VARIABLES) {
    root.style.removeProperty(name);
  }
  return [...new Set(faint)];
};
