// Wording that a node's page and the demo have in common.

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
