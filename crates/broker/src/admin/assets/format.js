// Times as text.

import { counted } from "./text.js";

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds >= 2 * 86400) return counted(Math.round(seconds / 86400), "day");
  if (seconds >= 2 * 3600) return counted(Math.round(seconds / 3600), "hour");
  if (seconds >= 120) return counted(Math.round(seconds / 60), "minute");
  return counted(Math.round(seconds), "second");
}

/** @param {number} seconds From now. */
export function when(seconds) {
  return seconds > 0 ? `in ${duration(seconds)}` : "now";
}
