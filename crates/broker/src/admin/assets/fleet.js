// Draws the cards and the table. The data is from page.rs.

import { duration, when } from "./format.js";
import { counted, element, find, number, setText } from "./text.js";

/**
 * @typedef {object} Cluster
 * @property {string} name
 * @property {string} instance_id
 * @property {string} tenant
 * @property {string} plan
 * @property {string} kubernetes
 * @property {number} hosts
 * @property {Record<string, {name: string, kernel: string, needs_reboot: boolean}>} systems
 * @property {string | null} activity
 * @property {{source: string, failures: number, message: string}[]} problems
 * @property {string[]} notices
 * @property {boolean} paused
 * @property {{task: string, at: number}[]} due
 *
 * @typedef {{state: string, cluster: Cluster, more_problems: number}} Row
 * @typedef {{component: string, version: string, message: string, clusters: number}} Advisory
 * @typedef {{advisories: Advisory[], clusters: number, tenants: number, hosts: number, states: Record<string, number>, busy: number, need_attention: number, outdated: number}} Totals
 * @typedef {{state: string, release: string, failure: {cluster: string, error: string} | null, upgraded: number, left: number, skipped: number}} Upgrade
 *
 * @typedef {object} Infrastructure
 * @property {{name: string, leader: boolean, in_sync: boolean}[]} brokers
 * @property {{address: string, up: boolean}[]} routers
 * @property {{free: number, leased: number, unavailable: number} | null} pool
 * @property {{taken: number | null, interval: number | null, error: string | null} | null} offsite_backup
 *
 * @typedef {object} Fleet
 * @property {string} version
 * @property {number} now
 * @property {boolean} store_connected
 * @property {string} latest_release
 * @property {boolean} paused
 * @property {{message: string}[]} problems
 * @property {Totals} totals
 * @property {Infrastructure} infrastructure
 * @property {boolean} has_recent_backup
 * @property {Upgrade | null} upgrade
 * @property {number} total
 * @property {number} start
 * @property {number} page
 * @property {number} pages
 * @property {Row[]} rows
 */

/** @type {Record<string, string>} */
const TONES = { healthy: "good", serving: "good", unhealthy: "bad", failed: "bad", unreachable: "bad", "store unavailable": "bad" };

/** @param {string} state */
export function showState(state) {
  setText(find("#state"), state);
  find("#state").className = `badge ${TONES[state] ?? ""}`;
}

/** @param {Fleet} fleet */
export function showOverview(fleet) {
  const { version, store_connected, latest_release, paused, problems, totals, upgrade } = fleet;
  showInfrastructure(fleet);
  showAdvisories(totals.advisories);
  showState(store_connected ? "serving" : "store unavailable");
  setText(find("#process"), `version ${version}`);
  const states = (/** @type {string[]} */ names) => counts(names.map((it) => [it, totals.states[it] ?? 0]));
  card("clusters", "", number(totals.clusters), `${counted(totals.tenants, "tenant")}, ${counted(totals.hosts, "host")}`);
  card("problems", totals.need_attention > 0 ? "bad" : "good", number(totals.need_attention), states(["unhealthy", "failed", "healthy"]));
  card("busy", "", number(totals.busy), states(["creating", "deleting"]));
  if (upgrade === null || upgrade.state === "done") {
    const { outdated } = totals;
    card("upgrade", outdated > 0 ? "warn" : "good", outdated > 0 ? `${number(outdated)} outdated` : "Up to date", `the latest release is ${latest_release}`);
  } else {
    const { state, release, upgraded, left, skipped } = upgrade;
    const title = state.charAt(0).toUpperCase() + state.slice(1);
    card("upgrade", state === "stopped" ? "bad" : "", title, `to ${release}: ${counts(Object.entries({ upgraded, left, skipped }))}`);
  }
  const failure = upgrade?.failure;
  const alerts = problems.map((it) => `Problem: ${it.message}`);
  if (paused) alerts.push("Automatic changes are paused");
  if (failure) alerts.push(`The fleet upgrade stopped at ${failure.cluster}: ${failure.error}`);
  find("#stopped").hidden = alerts.length === 0;
  setText(find("#stopped"), alerts.join(". "));
}

/** @param {Advisory[]} advisories */
function showAdvisories(advisories) {
  const list = element("ul", "");
  for (const { component, version, message, clusters } of advisories) {
    const link = element("a", "", counted(clusters, "cluster"));
    link.setAttribute("href", `#${new URLSearchParams({ q: `${component}=${version}` })}`);
    list.appendChild(element("li", "", link)).append(`: ${message}`);
  }
  find("#advisories").hidden = advisories.length === 0;
  if (!list.isEqualNode(find("#advisories ul"))) find("#advisories ul").replaceWith(list);
}

/** @param {Fleet} fleet */
function showInfrastructure({ infrastructure, has_recent_backup, now }) {
  const { brokers, routers, pool, offsite_backup: backup } = infrastructure;
  const down = routers.filter((it) => !it.up).map((it) => new URL(it.address).hostname);
  find("#routers").hidden = routers.length === 0;
  card("routers", down.length > 0 ? "bad" : "good", `${routers.length - down.length} of ${routers.length} up`, down.length > 0 ? `down: ${down.join(", ")}` : "");
  const leader = brokers.find((it) => it.leader);
  const behind = brokers.filter((it) => !it.in_sync).map((it) => `, ${it.name} lacks backups`);
  find("#brokers").hidden = brokers.length === 0;
  card("brokers", leader && behind.length === 0 ? "good" : "bad", `${brokers.length} running`, `${leader?.name ?? "none"} leads${behind.join("")}`);
  find("#pool").hidden = pool === null;
  if (pool !== null) {
    const { free, leased, unavailable } = pool;
    card("pool", free > 0 ? "" : "warn", number(free), counts(Object.entries({ leased, unavailable })));
  }
  find("#offsite").hidden = backup === null;
  if (backup !== null) {
    const age = backup.taken === null ? "None" : `${duration(Math.max(now - backup.taken, 0))} ago`;
    const schedule = backup.interval === null ? "not scheduled" : `every ${duration(backup.interval)}`;
    card("offsite", has_recent_backup && backup.error === null ? "good" : "bad", age, backup.error === null ? schedule : "the last attempt failed");
  }
}

/**
 * Replaces only the cells that changed, so that focus and selected text survive a refresh.
 * @param {Fleet} fleet
 */
export function showRows({ rows, now }) {
  const body = find("#rows");
  while (body.children.length > rows.length) body.lastElementChild?.remove();
  rows.forEach((row, index) => {
    const shown = body.children[index] ?? body.appendChild(element("tr", ""));
    cells(row, now).forEach((cell, column) => {
      const old = shown.children[column];
      if (old === undefined) shown.append(cell);
      else if (!cell.isEqualNode(old)) old.replaceWith(cell);
    });
  });
}

/**
 * @param {Row} row
 * @param {number} now The broker's clock, in Unix seconds.
 */
function cells({ state, cluster, more_problems }, now) {
  const tenant = element("a", "", cluster.tenant);
  tenant.setAttribute("href", `#${new URLSearchParams({ q: `tenant:${cluster.tenant}` })}`);
  const status = cluster.problems.map(({ source, failures, message }) => line("problem", failures > 0 ? `${source} failed: ${message}` : message));
  if (cluster.activity !== null) status.unshift(element("div", "", cluster.activity));
  if (more_problems > 0) status.push(element("div", "muted", `and ${number(more_problems)} more`));
  if (cluster.paused) status.push(element("div", "note", "automatic changes are paused"));
  status.push(...cluster.notices.map((it) => line("line note", `for the tenant: ${it}`)));
  const systems = Object.entries(cluster.systems);
  const reboots = systems.filter(([, it]) => it.needs_reboot).map(([node]) => node);
  if (reboots.length > 0) status.push(line("line note", `needs a reboot: ${reboots.join(", ")}`));
  const versions = new Set(systems.flatMap(([, it]) => [it.name.replace(" GNU/Linux", ""), `Linux ${it.kernel}`]));
  // Every running cluster has a health check due.
  const due = cluster.due.filter((it) => it.task !== "check");
  return [
    [element("span", `badge ${TONES[state] ?? ""}`, state)],
    [element("div", "mono", cluster.name), line("line note", cluster.instance_id)],
    [element("div", "line", tenant)],
    [line("line", cluster.plan), element("div", "note", counted(cluster.hosts, "host"))],
    [cluster.kubernetes, ...[...versions].sort().map((it) => line("line note", it))],
    status,
    due.map((it, index) => element("div", index > 0 ? "note" : "", `${it.task} ${when(it.at - now)}`)),
  ].map((content) => element("td", "", ...content));
}

/**
 * Text that may be cut off, with all of it as a tooltip.
 * @param {string} className
 * @param {string} text
 */
function line(className, text) {
  const made = element("div", className, text);
  made.title = text;
  return made;
}

/**
 * The counts that are not zero, in words.
 * @param {[string, number][]} entries
 */
function counts(entries) {
  return entries.flatMap(([name, count]) => (count > 0 ? [`${number(count)} ${name}`] : [])).join(", ");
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
