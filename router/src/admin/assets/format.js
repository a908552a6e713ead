// Times and states as text.

import { counted, number } from "./text.js";

/** @param {number | null} seconds */
export function latency(seconds) {
  if (seconds === null) return "–";
  return seconds < 1 ? `${number(seconds * 1000)} ms` : `${number(seconds)} s`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds >= 730 * 86400) return counted(Math.floor(seconds / (365 * 86400)), "year");
  if (seconds >= 2 * 86400) return counted(Math.floor(seconds / 86400), "day");
  if (seconds >= 2 * 3600) return counted(Math.floor(seconds / 3600), "hour");
  if (seconds >= 120) return counted(Math.floor(seconds / 60), "minute");
  return counted(Math.floor(seconds), "second");
}

/** @param {number} seconds From now; negative for the past. */
export function relative(seconds) {
  return seconds > 0 ? `in ${duration(seconds)}` : `${duration(Math.abs(seconds))} ago`;
}

/** @type {Record<string, string>} */
const TONES = {
  "ok": "good",
  "healthy": "good",
  "serving": "good",
  "connected": "good",
  "unchecked": "",
  "degraded": "warn",
  "draining": "warn",
  "expires soon": "warn",
  "warning": "warn",
};

/**
 * The CSS class for a state.
 * @param {string} state
 */
export function tone(state) {
  return TONES[state] ?? "bad";
}

/** @typedef {{healthy: number, unchecked: number, failing: number}} EndpointCounts */

/**
 * The counts that are not zero, in words.
 * @param {EndpointCounts} counts
 */
export function endpointCounts({ failing, healthy, unchecked }) {
  const counts = Object.entries({ failing, healthy, "without a check": unchecked });
  return counts.flatMap(([state, count]) => (count > 0 ? [`${number(count)} ${state}`] : [])).join(", ");
}
