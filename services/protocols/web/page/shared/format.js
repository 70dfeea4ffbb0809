// Formats numbers, sizes and times.

const whole = new Intl.NumberFormat("en");
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

export function count(value) {
  return value === null || value === undefined ? "–" : whole.format(value);
}

export function bytes(value) {
  if (value === null || value === undefined) return "–";
  let unit = 0;
  while (value >= 1024 && unit < UNITS.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${value < 10 && unit > 0 ? value.toFixed(1) : Math.round(value)} ${UNITS[unit]}`;
}

/** The pairs of units for long durations, as [limit in seconds, large unit, small unit]. */
const SPANS = [[3600, "min", "s"], [48 * 3600, "h", "min"], [Infinity, "d", "h"]];
const UNIT_SECONDS = { s: 1, min: 60, h: 3600, d: 86_400 };

/** Formats a duration, rounded to its last unit: `340 ms`, `12 s`, `1 min 59 s`, `2 h 5 min`, `2 d 23 h`. */
export function duration(seconds) {
  if (seconds === null || seconds === undefined) return "–";
  if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 100) return `${seconds < 10 ? seconds.toFixed(1) : Math.round(seconds)} s`;
  const roundedTo = (unit) => Math.round(seconds / UNIT_SECONDS[unit]) * UNIT_SECONDS[unit];
  const [, large, small] = SPANS.find(([limit, , unit]) => roundedTo(unit) < limit) ?? SPANS.at(-1);
  const rest = (roundedTo(small) % UNIT_SECONDS[large]) / UNIT_SECONDS[small];
  return `${count(Math.floor(roundedTo(small) / UNIT_SECONDS[large]))} ${large}${rest ? ` ${rest} ${small}` : ""}`;
}

export function rate(perSecond) {
  if (perSecond === null || perSecond === undefined) return "–";
  return `${perSecond < 10 && perSecond > 0 ? perSecond.toFixed(1) : whole.format(Math.round(perSecond))}/s`;
}

/** Formats the time of day, optionally with milliseconds. `at` is in milliseconds since 1970. */
export function timeOfDay(at, withMs = false) {
  const options = { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" };
  if (withMs) options.fractionalSecondDigits = 3;
  return new Date(at).toLocaleTimeString("en", options);
}

/** Formats a time in the browser's zone, as in `2026-12-28 08:00 UTC+01:00`. `at` is in milliseconds since 1970. */
export function dateAndTime(at) {
  const local = new Date(at - new Date(at).getTimezoneOffset() * 60_000);
  return `${local.toISOString().slice(0, 16).replace("T", " ")} ${localZone(at)}`;
}

/** Formats a time such as `2026-12-28T08:00:30+01:00` in its own zone. Seconds are shown unless they are 0. */
export function zonedTime(iso) {
  const [, day, time, offset] = /^(.+)T([\d:]+)[.\d]*(.*)$/.exec(iso);
  return `${day} ${time.replace(/^(..:..):00$/, "$1")} ${zoneOf(offset)}`;
}

/** Returns the browser's time zone at a time, as in `UTC+01:00`. */
export function localZone(at = Date.now()) {
  const minutes = -new Date(at).getTimezoneOffset();
  return zoneOf(`${minutes < 0 ? "-" : "+"}${new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16)}`);
}

function zoneOf(offset) {
  return ["Z", "+00:00"].includes(offset) ? "UTC" : `UTC${offset}`;
}

export function plural(number, one, many = `${one}s`) {
  return `${count(number)} ${Number(number) === 1 ? one : many}`;
}
