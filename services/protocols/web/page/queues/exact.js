// Formats configured values. Unlike measurements they are never rounded, so two different values never look the same.

import { bytes, count } from "../shared/format.js";

const SPAN_MS = { d: 86_400_000, h: 3_600_000, min: 60_000 };
/** Shorter durations are shown in seconds. */
const SECONDS_MAX = 100;
const RATE_UNIT_SECONDS = { s: 1, m: 60, h: 3600, d: 86_400 };

/** Formats a duration with all its units, as in `90 s` or `1 d 1 min 0.5 s`. */
export function exactDuration(seconds) {
  if (seconds < SECONDS_MAX) return `${seconds} s`;
  let restMs = Math.round(seconds * 1000);
  const parts = [];
  for (const [unit, ms] of Object.entries(SPAN_MS)) {
    if (restMs >= ms) parts.push(`${count(Math.floor(restMs / ms))} ${unit}`);
    restMs %= ms;
  }
  return [...parts, ...(restMs ? [`${restMs / 1000} s`] : [])].join(" ");
}

export function exactBytes(value) {
  const short = bytes(value);
  const unit = 1024 ** Math.floor(Math.log2(value || 1) / 10);
  return value % unit ? `${count(value)} B (about ${short})` : short;
}

export const most = (value) => (value ? count(value) : "no limit");

export const burst = (value) => (value ? count(value) : "automatic");

/** Formats a limit on a rate, with the shortest unit that gives a whole number. */
export function mostPerTime(perSecond) {
  if (!perSecond) return "no limit";
  const isWhole = (number) => Math.abs(number - Math.round(number)) < number * 1e-9;
  const unit = Object.keys(RATE_UNIT_SECONDS).find((each) => isWhole(perSecond * RATE_UNIT_SECONDS[each]));
  return unit ? `${count(Math.round(perSecond * RATE_UNIT_SECONDS[unit]))}/${unit}` : `${perSecond}/s`;
}
