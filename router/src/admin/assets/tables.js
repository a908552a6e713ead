// The columns of each table, and how its rows are drawn. The data is from the modules of the same names in status/.

import { endpointCounts, latency, relative, tone } from "./format.js";
import { element, find, number } from "./text.js";

/**
 * @typedef {{address: string, health: string, weight: number | null}} Endpoint
 * @typedef {{state: string, host: string, tenant: string, tags: string[], names: string[], endpoints: Endpoint[], more_endpoints: number, source: string}} Route
 * @typedef {{name: string, state: string, requests: number, server_errors: number, bytes: number, latency: number | null, routes: number, failing_routes: number, endpoints: import("./format.js").EndpointCounts, connections: number, limited: number}} Tenant
 * @typedef {{state: string, names: string[], more_names: number, expires: number, key: string, source: string}} Certificate
 * @typedef {{severity: string, kind: string, subject: string, details: string}} Problem
 */

/**
 * @template Row
 * @typedef {object} Table
 * @property {string} hint Placeholder of the search field.
 * @property {[title: string, className: string, cell: (row: Row, now: number) => Node | string][]} columns
 */

/** @type {Table<Route>} */
const routes = {
  hint: "Search hosts, tenants, endpoints",
  columns: [
    ["State", "", (it) => badge(it.state)],
    ["Host", "wide", (it) => list([hostLink(it.host), ...it.tags.map(tag)], 0)],
    ["Tenant", "", (it) => link(routesOf(it.tenant), it.tenant)],
    ["Endpoints", "wider", (it) => list([...it.names.map(tag), ...it.endpoints.map(endpoint)], it.more_endpoints)],
    ["Source", "muted", (it) => it.source],
  ],
};

/** @type {Table<Tenant>} */
const tenants = {
  hint: "Search tenants",
  columns: [
    ["State", "", (it) => badge(it.state)],
    ["Tenant", "", (it) => link(routesOf(it.name), it.name)],
    ["Requests/s", "number", (it) => number(it.requests)],
    ["5xx/s", "number", (it) => number(it.server_errors)],
    ["Mean latency", "number", (it) => latency(it.latency)],
    ["kB/s", "number", (it) => number(it.bytes / 1000)],
    ["Endpoints", "", (it) => endpointCounts(it.endpoints)],
    ["Routes", "number", (it) => number(it.routes)],
    ["Failing routes", "number", (it) => number(it.failing_routes)],
    ["Upstream connections", "number", (it) => number(it.connections)],
    ["Rejected by limits", "number", (it) => number(it.limited)],
  ],
};

/** @type {Table<Certificate>} */
const certificates = {
  hint: "Search names and files",
  columns: [
    ["State", "", (it) => badge(it.state)],
    ["Names", "wide", (it) => list(it.names.map((name) => element("span", "mono", name)), it.more_names)],
    ["Expires", "", (it, now) => relative(it.expires - now)],
    ["Date (UTC)", "muted", (it) => new Date(it.expires * 1000).toISOString().slice(0, 16).replace("T", " ")],
    ["Key", "muted", (it) => it.key],
    ["Source", "muted", (it) => it.source],
  ],
};

/** @type {Table<Problem>} */
const problems = {
  hint: "Search problems",
  columns: [
    ["Severity", "", (it) => badge(it.severity)],
    ["Problem", "", (it) => it.kind],
    ["Subject", "", (it) => element("span", "mono", it.subject)],
    ["Details", "widest details", (it) => it.details],
  ],
};

/** @type {Map<string, Table<any>>} */
export const TABLES = new Map(Object.entries({ routes, tenants, certificates, problems }));

/**
 * Replaces only the cells that changed, so that focus and selected text survive a refresh.
 * @template Row
 * @param {Table<Row>} table
 * @param {Row[]} rows
 * @param {number} now The router's clock, in Unix seconds.
 */
export function showRows({ columns }, rows, now) {
  const headings = columns.map(([title, className]) => element("th", className, title));
  update(find("#columns"), headings);
  const body = find("#rows");
  while (body.children.length > rows.length) body.lastElementChild?.remove();
  rows.forEach((row, index) => {
    const cells = columns.map(([, className, cell]) => element("td", className, cell(row, now)));
    update(body.children[index] ?? body.appendChild(element("tr", "")), cells);
  });
}

/**
 * @param {Element} row
 * @param {HTMLElement[]} cells
 */
function update(row, cells) {
  if (row.children.length !== cells.length) return row.replaceChildren(...cells);
  cells.forEach((cell, index) => {
    const old = row.children[index];
    if (!cell.isEqualNode(old ?? null)) old?.replaceWith(cell);
  });
}

/** @param {string} text */
function tag(text) {
  return element("span", "tag", text);
}

/** @param {string} state */
function badge(state) {
  return element("span", `badge ${tone(state)}`, state);
}

/**
 * @param {string} href
 * @param {string} text
 */
function link(href, text) {
  const made = element("a", "", text);
  made.setAttribute("href", href);
  return made;
}

/** @param {string} tenant */
function routesOf(tenant) {
  return `#routes?${new URLSearchParams({ q: `tenant:${tenant}` })}`;
}

/** @param {string} host */
function hostLink(host) {
  const url = `https://${host.replace("*", "example")}/`;
  const made = link(`explain?${new URLSearchParams({ url })}`, host);
  made.className = "mono";
  made.title = "Explain how a request is routed";
  return made;
}

/** @param {Endpoint} endpoint */
function endpoint({ address, health, weight }) {
  const made = element("span", `endpoint mono ${tone(health)}`, address);
  made.title = health;
  if (weight !== null) made.append(tag(`weight ${weight}`));
  // Color is never the only sign of a failure.
  if (tone(health) === "bad") made.append(` ${health}`);
  return made;
}

/**
 * @param {HTMLElement[]} items
 * @param {number} more How many are left out.
 */
function list(items, more) {
  return element("div", "list", ...items, ...(more > 0 ? [element("span", "muted", `and ${number(more)} more`)] : []));
}
