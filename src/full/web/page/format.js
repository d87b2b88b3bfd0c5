// Formatting of numbers, sizes, times, stored text and suggested commands.

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

const DATE_FORMAT = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

/** Matches a text that starts with a letter of a right-to-left script, such as Hebrew or Arabic. */
const RIGHT_TO_LEFT_START = /^(?=\p{L})[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{1e800}-\u{1eeff}]/u;

/** Captures a run of escapes, such as `\n\x20`. */
const ESCAPE_RUN = /((?:\\x[0-9a-f]{2}|\\[tnr"\\])+)/;

/** Like `setText`, for a key or a value. `dir="auto"` would draw a list backwards for one Hebrew item. */
function setStoredText(element, text) {
  if (element.textContent === text) {
    return;
  }

  element.dir = RIGHT_TO_LEFT_START.test(text) ? "rtl" : "ltr";
  element.replaceChildren();
  for (const part of text.split(ESCAPE_RUN)) {
    if (element.dir === "rtl" && ESCAPE_RUN.test(part)) {
      appendElement(element, "bdi", { dir: "ltr" }, part);
    } else {
      element.append(part);
    }
  }
}

/** Like `formatNumber`, but keeps one decimal of a small rate, so that 0.4 does not appear as 0. */
function formatRate(rate) {
  if (rate < 10 && !Number.isInteger(rate)) {
    return rate.toFixed(1);
  }
  return formatNumber(rate);
}

function formatRequestRate(rate) {
  const unit = rate === 1 ? "request/s" : "requests/s";
  return `${formatRate(rate)} ${unit}`;
}

function formatBytes(bytes) {
  let value = bytes;
  let unitIndex = 0;
  while (value >= 1024 && unitIndex < BYTE_UNITS.length - 1) {
    value /= 1024;
    unitIndex += 1;
  }

  const decimals = unitIndex === 0 ? 0 : 1;
  return `${value.toFixed(decimals)} ${BYTE_UNITS[unitIndex]}`;
}

/** Formats a duration in the unit that suits it, from microseconds to days. */
function formatDuration(seconds) {
  if (seconds === 0) {
    return "0 s";
  }
  if (seconds < 1e-3) {
    return formatShortDuration(seconds * 1e6, "µs");
  }
  if (seconds < 1) {
    return formatShortDuration(seconds * 1e3, "ms");
  }
  if (seconds < 120) {
    return formatShortDuration(seconds, "s");
  }

  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (hours < 1) {
    return `${minutes} min`;
  }
  if (hours < 48) {
    return `${hours} h ${minutes % 60} min`;
  }
  return `${Math.floor(hours / 24)} days`;
}

function formatShortDuration(value, unit) {
  const decimals = value < 10 ? 1 : 0;
  return `${value.toFixed(decimals)} ${unit}`;
}

/**
 * Formats a Unix time in milliseconds, in the browser's time zone: "14:05:09" if it is today, and otherwise
 * "3 Feb 2031, 14:05:09".
 */
function formatTime(unixMs) {
  const date = new Date(unixMs);
  if (Number.isNaN(date.getTime())) {
    // An expiry can be later than the last time that a `Date` holds.
    return "after the year 275000";
  }

  const timeOfDay = date.toLocaleTimeString("en-GB");
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? timeOfDay : `${DATE_FORMAT.format(date)}, ${timeOfDay}`;
}

/** Formats an option for a command that the user pastes into a shell. See `src/full/base/quoting.rs`. */
function optionForShell(flag, value) {
  const separator = value.startsWith("-") ? "=" : " ";
  const isLiteral = /^[\w./:-]+$/.test(value);
  const quoted = isLiteral ? value : `'${value.replaceAll("'", "'\\''")}'`;
  return flag + separator + quoted;
}

/** Returns the shell command that starts a client of `node`. */
function clientCommand(node) {
  return `./run_client.sh ${addressOf(node).replace(/:(\d+)$/, " $1")}`;
}
