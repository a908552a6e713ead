// The header and the cards. The data is from status/overview.rs.

import { duration, endpointCounts, latency, relative, tone } from "./format.js";
import { counted, find, number, setText } from "./text.js";

/**
 * @typedef {object} Point
 * @property {number} age
 * @property {number} requests
 * @property {number} client_errors
 * @property {number} server_errors
 * @property {number | null} p50
 * @property {number | null} p99
 * @property {number} connections
 *
 * @typedef {object} Overview
 * @property {string} version
 * @property {string} state
 * @property {number} now
 * @property {number} started
 * @property {string | null} host
 * @property {string | null} most_requests
 * @property {string | null} most_errors
 * @property {Point[]} traffic
 * @property {Record<string, number>} counts
 * @property {boolean} has_errors
 * @property {import("./format.js").EndpointCounts} endpoints
 * @property {{first_expiry: number | null, expired: number, expiring: number, missing: number, failed: number, limited: number, acme_unavailable: boolean}} certificates
 * @property {{rejected: number, loaded: number}} files
 * @property {{state: string, store: string, stale_seconds: number | null, routes: number, revision: number} | null} registry
 */

/** @type {Point} */
const NO_TRAFFIC = { age: 0, requests: 0, client_errors: 0, server_errors: 0, p50: null, p99: null, connections: 0 };

/** @param {string} state */
export function showState(state) {
  setText(find("#state"), state);
  find("#state").className = `badge ${tone(state)}`;
}

/** @param {Overview} overview */
export function showOverview(overview) {
  showState(overview.state);
  document.title = `${overview.host ?? ""} · Gatehouse router`;
  setText(find("#process"), `${overview.host ?? ""} · version ${overview.version} · up ${duration(overview.now - overview.started)}`);
  for (const [table, count] of Object.entries(overview.counts)) setText(find(`#tab-${table} .count`), number(count));
  find("#tab-problems .count").classList.toggle("bad", overview.has_errors);
  showTraffic(overview);
  showHealth(overview);
}

/** @param {Overview} overview */
function showTraffic({ traffic: points, most_requests, most_errors }) {
  const last = points.at(-1) ?? NO_TRAFFIC;
  const percent = (/** @type {number} */ rate) => `${(last.requests > 0 ? (100 * rate) / last.requests : 0).toFixed(2)}%`;
  const peak = (/** @type {"requests" | "connections"} */ key) => number(Math.max(0, ...points.map((it) => it[key])));
  const span = duration(points[0]?.age ?? 0);
  const most = (/** @type {string | null} */ tenant) => (tenant === null ? "" : `most: ${tenant} · `);
  card("requests", "", `${number(last.requests)}/s`, `${most(most_requests)}peak ${peak("requests")}/s in ${span}`);
  const errorTone = last.server_errors > 0.01 * last.requests ? "bad" : "";
  card("errors", errorTone, percent(last.server_errors), `${most(most_errors)}${percent(last.client_errors)} client errors`);
  card("latency", "", latency(last.p99), `median ${latency(last.p50)}`);
  card("connections", "", number(last.connections), `peak ${peak("connections")} in ${span}`);
  chart("requests", points, (it) => it.requests);
  chart("errors", points, (it) => (it.requests > 0 ? it.server_errors / it.requests : 0));
  chart("latency", points, (it) => it.p99 ?? 0);
  chart("connections", points, (it) => it.connections);
}

/** @param {Overview} overview */
function showHealth({ now, endpoints, certificates, files, registry }) {
  const { failing } = endpoints;
  card("endpoint-health", failing > 0 ? "bad" : "good", `${failing > 0 ? number(failing) : "None"} failing`, endpointCounts({ ...endpoints, failing: 0 }));

  const { first_expiry, expired, expiring, missing, failed, limited, acme_unavailable } = certificates;
  const first = first_expiry === null ? "" : `the first ${expired > 0 ? "expired" : "expires"} ${relative(first_expiry - now)}`;
  if (expired > 0) card("expiry", "bad", `${number(expired)} expired`, first);
  else if (missing > 0) card("expiry", "bad", `${number(missing)} missing`, `${counted(missing, "route")} without a certificate`);
  else if (failed > 0) card("expiry", "bad", `${counted(failed, "order")} failed`, first);
  else if (acme_unavailable) card("expiry", "bad", "ACME unavailable", first);
  else if (expiring > 0) card("expiry", "warn", `${number(expiring)} expiring soon`, first);
  else if (limited > 0) card("expiry", "warn", `${counted(limited, "order")} delayed`, first);
  else if (first_expiry === null) card("expiry", "", "None", "");
  else card("expiry", "good", "All valid", first);

  const loaded = `last read ${relative(files.loaded - now)}`;
  if (files.rejected > 0) card("files", "bad", `${counted(files.rejected, "file")} rejected`, loaded);
  else card("files", "good", "All files loaded", loaded);

  if (registry === null) return card("registry", "", "Not configured", "routes come from files");
  const { state, store, stale_seconds, routes, revision } = registry;
  const progress = stale_seconds === null ? `revision ${revision}` : `stale for ${duration(stale_seconds)}`;
  card("registry", tone(state), state.charAt(0).toUpperCase() + state.slice(1), `${store}, ${counted(routes, "route")}, ${progress}`);
}

/**
 * @param {string} id
 * @param {string} className
 * @param {string} value
 * @param {string} note
 */
function card(id, className, value, note) {
  find(`#${id}`).className = className;
  setText(find(`#${id} .value`), value);
  setText(find(`#${id} .note`), note);
}

/**
 * Draws an area chart whose vertical axis starts at zero.
 * @param {string} id
 * @param {Point[]} points
 * @param {(point: Point) => number} value
 */
function chart(id, points, value) {
  const top = Math.max(0, ...points.map(value)) || 1;
  const span = points[0]?.age || 1;
  const line = points.map((it) => `${100 - (100 * it.age) / span},${96 - (76 * value(it)) / top}`).join(" ");
  const shape = (/** @type {string} */ tag, /** @type {string} */ corners) => {
    const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
    made.setAttribute("points", corners);
    return made;
  };
  const svg = find(`#${id} .chart`);
  svg.setAttribute("viewBox", "0 0 100 100");
  svg.setAttribute("preserveAspectRatio", "none");
  svg.replaceChildren(...(points.length > 1 ? [shape("polygon", `0,100 ${line} 100,100`), shape("polyline", line)] : []));
}
