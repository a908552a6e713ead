// Line charts of a cluster's traffic.

import { h } from "./dom.js";
import { counted, number } from "./text.js";

/**
 * @typedef {import("./types").Traffic} Traffic
 * @typedef {{name: string, tone: string, value: (point: import("./types").Point) => number | null}} Line
 */

const SVG = "http://www.w3.org/2000/svg";

/** @param {number} rate */
const perSecond = (rate) => `${number(rate)}/s`;
/** @param {number} seconds */
const duration = (seconds) => (seconds < 1 ? `${number(seconds * 1000)} ms` : `${number(seconds)} s`);

/**
 * A period without a value breaks the line. One that stands alone is a dot.
 * @param {Traffic} traffic
 * @param {Line} line
 * @param {number} top
 */
function pathOf(traffic, line, top) {
  const [{ points, step_seconds }, span] = [traffic, spanOf(traffic)];
  let [path, lastAge] = ["", Infinity];
  for (const point of points) {
    const value = line.value(point);
    if (value === null) continue;
    const place = `${100 - (100 * point.age_seconds) / span} ${100 - (100 * value) / (top || 1)}`;
    path += lastAge - point.age_seconds < 1.5 * step_seconds ? `L${place}` : `M${place}h0`;
    lastAge = point.age_seconds;
  }
  return path;
}

/**
 * @param {Traffic} traffic
 * @param {string} title
 * @param {(value: number) => string} format
 * @param {Line[]} lines
 */
function chart(traffic, title, format, lines) {
  const top = Math.max(0, ...lines.flatMap((line) => traffic.points.map((it) => line.value(it) ?? 0)));
  const svg = document.createElementNS(SVG, "svg");
  const label = `${title} over time; the highest value is ${format(top)}`;
  for (const [name, value] of Object.entries({ viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": label })) {
    svg.setAttribute(name, value);
  }
  const legend = lines.map((line) => {
    const path = svg.appendChild(document.createElementNS(SVG, "path"));
    path.setAttribute("d", pathOf(traffic, line, top));
    path.setAttribute("class", line.tone);
    const last = traffic.points.map(line.value).at(-1) ?? null;
    return h("span", { class: `legend ${line.tone}` }, `${line.name} ${last === null ? "–" : format(last)}`);
  });
  const span = spanOf(traffic);
  const start = `${span < 3600 ? counted(span / 60, "minute") : counted(span / 3600, "hour")} ago`;
  return h(
    "figure",
    {},
    h("figcaption", { class: "row spread" }, title, h("span", { class: "row" }, ...legend)),
    h("p", { class: "note scale" }, format(top)),
    svg,
    h("p", { class: "note row spread" }, h("span", {}, start), h("span", {}, "now")),
  );
}

/**
 * Adds the periods that only an earlier response has. Each broker knows the traffic since its own start, and any of them may respond.
 * @param {Traffic | undefined} earlier
 * @param {Traffic} traffic
 * @returns {Traffic}
 */
export function merged(earlier, traffic) {
  const [first] = traffic.points;
  if (earlier === undefined || earlier.step_seconds !== traffic.step_seconds) return traffic;
  if (first === undefined) return earlier;
  const now = Date.parse(first.time) / 1000 + first.age_seconds;
  const older = earlier.points.filter((it) => it.time < first.time).map((it) => ({ ...it, age_seconds: now - Date.parse(it.time) / 1000 }));
  return { ...traffic, points: [...older.filter((it) => it.age_seconds <= traffic.range_seconds), ...traffic.points] };
}

/**
 * The seconds that the charts cover: less than the range while there is little data.
 * @param {Traffic} traffic
 */
function spanOf({ points, range_seconds, step_seconds }) {
  const unit = 4 * step_seconds;
  return Math.min(range_seconds, unit * Math.max(1, Math.ceil((points[0]?.age_seconds ?? 0) / unit)));
}

/** @param {Traffic} traffic */
export function charts(traffic) {
  if (traffic.points.length === 0) return [h("p", { class: "muted" }, "No data from the routers yet.")];
  const all = [
    chart(traffic, "Requests", perSecond, [{ name: "all", tone: "", value: (it) => it.requests }]),
    chart(traffic, "Errors", perSecond, [
      { name: "4xx", tone: "warn", value: (it) => it.client_errors },
      { name: "5xx", tone: "bad", value: (it) => it.server_errors },
    ]),
    chart(traffic, "Latency", duration, [
      { name: "mean", tone: "", value: (it) => it.mean_latency },
      { name: "p95", tone: "warn", value: (it) => it.p95_latency },
    ]),
  ];
  const isPartial = traffic.points.some((it) => it.partial);
  return [h("div", { class: "charts" }, ...all), isPartial && h("p", { class: "muted" }, "A router did not respond for a while, so some requests are missing.")];
}
