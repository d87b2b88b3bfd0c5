// Escapes for the characters of a key or value that cannot be seen.

/**
 * Characters that cannot be seen or told apart: control characters, format characters (which have no
 * width, or reverse the direction of the text), line separators, and all white space but the space.
 */
const INVISIBLE_CHARS = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|[^\S ]/u;

const SHORT_ESCAPES = new Map([
  ["\t", "\\t"],
  ["\n", "\\n"],
  ["\r", "\\r"],
]);

function formatHexByte(byte) {
  return byte.toString(16).padStart(2, "0");
}

/** Returns the escape sequence for one character, such as `\n`, `\x7f` or `\u{200b}`. */
function escapeChar(char) {
  if (SHORT_ESCAPES.has(char)) {
    return SHORT_ESCAPES.get(char);
  }

  const codePoint = char.codePointAt(0);
  if (codePoint <= 0xff) {
    return `\\x${formatHexByte(codePoint)}`;
  }
  return `\\u{${codePoint.toString(16)}}`;
}

/**
 * Escapes the invisible characters of `text`, except those in `keptChars`. Otherwise the key "admin"
 * followed by a zero-width space would look exactly like the key "admin".
 */
function escapeInvisible(text, keptChars = "") {
  let escaped = "";
  for (const char of text) {
    const needsEscape = INVISIBLE_CHARS.test(char) && !keptChars.includes(char);
    escaped += needsEscape ? escapeChar(char) : char;
  }
  return escaped;
}
