// Text for people to read: numbers, lists, and keys or values with invisible characters.

/** Rounds to an integer with thousands separators: "1,234". */
function formatNumber(value) {
  return Math.round(value).toLocaleString("en");
}

/** Formats a count with its noun: "1 key", "2 keys". */
function formatCount(count, singular, plural = `${singular}s`) {
  return `${formatNumber(count)} ${count === 1 ? singular : plural}`;
}

/** Joins names or clauses: "8080", "8080 and 8081", "8080, 8081 and 8082". */
function formatList(items) {
  return new Intl.ListFormat("en-GB").format(items.map(String));
}

function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

// Escapes. The prompt has similar rules, which `src/full/base/invisible.rs` explains.

/**
 * Characters that cannot be seen or told apart: control characters, those that are drawn as nothing, all
 * white space but the space, and a space at either end of the text.
 */
const INVISIBLE_CHARS = /[\p{Cc}\p{Default_Ignorable_Code_Point}\u2800\ufff9-\ufffb]|[^\S ]|^ | $/u;

/** Sequences in which an invisible character is part of an emoji or of a word. */
const VISIBLE_SEQUENCES = [
  // The flag of England, Scotland or Wales.
  /🏴\u{e0067}\u{e0062}[\u{e0061}-\u{e007a}]{3}\u{e007f}/u,
  // An emoji that is joined to the next one, an emoji with a style, and a keycap.
  /[\p{Extended_Pictographic}\p{Emoji_Modifier}]\ufe0f?\u200d(?=\p{Extended_Pictographic})/u,
  /\p{Extended_Pictographic}[\ufe0e\ufe0f]/u,
  /\ufe0f\u20e3/u,
  // A joiner or non-joiner inside a word of a script such as Arabic, or after an Indian script's virama.
  /[\u0620-\u0dff\u1000-\u109f\u1780-\u18af][\u200c\u200d](?=[\u0620-\u0dff\u1000-\u109f\u1780-\u18af])/u,
  /[\u094d\u09cd\u0c4d\u0ccd\u0d4d][\u200c\u200d]/u,
  // One form of a Mongolian letter or of a Chinese character.
  /[\u1820-\u18af][\u180b-\u180f]/u,
  /\p{Script=Han}[\u{e0100}-\u{e01ef}]/u,
];

/** Matches a visible sequence as a whole, or else captures one invisible character. */
const ESCAPE_PATTERN = new RegExp(
  `${VISIBLE_SEQUENCES.map(sequence => sequence.source).join("|")}|(${INVISIBLE_CHARS.source})`,
  "gu",
);

const SHORT_ESCAPES = new Map([
  ["\t", "\\t"],
  ["\n", "\\n"],
  ["\r", "\\r"],
]);

function formatHexByte(byte) {
  return byte.toString(16).padStart(2, "0");
}

/** Returns the escape sequence for one byte, such as `\n` or `\x7f`. */
function escapeByte(byte) {
  return SHORT_ESCAPES.get(String.fromCharCode(byte)) ?? `\\x${formatHexByte(byte)}`;
}

/** Escapes each byte of a character's UTF-8, because the prompt has no escape for a code point. */
function escapeChar(char) {
  return Array.from(new TextEncoder().encode(char), escapeByte).join("");
}

/**
 * Escapes the invisible characters of `text`, except those in `keptChars`. Otherwise the key "admin"
 * followed by a zero-width space would look exactly like the key "admin".
 */
function escapeInvisible(text, keptChars = "") {
  return text.replace(ESCAPE_PATTERN, (match, invisibleChar) => {
    const needsEscape = invisibleChar !== undefined && !keptChars.includes(invisibleChar);
    return needsEscape ? escapeChar(invisibleChar) : match;
  });
}

/** Escapes the backslash and the double quote, which have a meaning in the prompt's double quotes. */
function escapeForQuotes(text) {
  return text.replace(/["\\]/g, "\\$&");
}

/** Returns `key` itself if all of it is visible, and otherwise as the prompt reads it in double quotes. */
function escapeKey(key) {
  const isVisible = escapeInvisible(key) === key;
  return isVisible ? key : escapeInvisible(escapeForQuotes(key));
}
