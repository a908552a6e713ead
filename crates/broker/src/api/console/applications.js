// The sections of a cluster's page that show what runs in it, and how its visitors fare.

import { call } from "./api.js";
import { badge, command, copyable, h, meter, sentence, size, table } from "./dom.js";
import { tableOr, title } from "./sections.js";
import { counted } from "./text.js";

/** @typedef {import("./types").Cluster} Cluster */

/** @param {Cluster} cluster */
export function addresses({ applications, apps }) {
  if (applications === null) return [title("Applications"), h("p", { class: "muted" }, "They appear after the next health check that reaches the cluster's API.")];
  const link = (/** @type {string} */ url) => h("a", { href: url, target: "_blank", rel: "noopener noreferrer" }, url);
  const rows = [
    ...applications.urls.filter((it) => it.startsWith("https://")).map((it) => ["Web", copyable(it, link(it))]),
    ...applications.ports.map((it) => [`TCP, Service ${it.service}`, copyable(it.address)]),
  ];
  return [
    title("Applications"),
    applications.as_of !== undefined && h("p", { class: "alert warn" }, `The last health check could not read the cluster. Its applications, workloads and volumes are shown as of ${applications.as_of.slice(0, 19).replace("T", " ")} UTC.`),
    tableOr(["Kind", "Address"], rows, `Nothing is published yet. Create an Ingress for a host name like ${apps.replace("*", "shop")}.`),
    applications.truncated && h("p", { class: "muted" }, "Long lists are cut short; kubectl shows all entries."),
  ];
}

/** @param {Cluster} cluster */
export function workloads({ applications }) {
  if (applications === null) return [];
  const items = applications.unready.map(({ kind, namespace, name, ready, wanted, reason, events, command: advice }) => {
    const head = h("div", { class: "row" }, h("strong", {}, `${kind} ${namespace}/${name}`), badge("not ready"), h("span", { class: "muted" }, `${ready} of ${counted(wanted, "pod")} ready`), reason && h("code", {}, reason));
    return h("div", { class: "stack workload" }, head, events.length > 0 && h("ul", {}, ...events.map((it) => h("li", {}, it))), command(advice));
  });
  return [title("Workloads"), ...items, items.length === 0 && h("p", { class: "muted" }, "All workloads are ready.")];
}

/** @param {Cluster} cluster */
export function nodes(cluster) {
  if (cluster.nodes.length === 0) return [];
  /** @type {(label: string, used: number, total: number) => HTMLElement} */
  const bytes = (label, used, total) => meter(label, used / Math.max(total, 1), `${size(used)} of ${size(total)}`);
  const rows = cluster.nodes.map(({ name, role, state, usage }) => [
    name,
    role,
    badge(state),
    usage && meter(`CPU use of ${name}`, usage.cpu_percent / 100, `${usage.cpu_percent} % of ${counted(usage.cpus, "CPU")}`),
    usage && bytes(`Memory use of ${name}`, usage.memory_used_bytes, usage.memory_bytes),
    usage && bytes(`Disk use of ${name}`, usage.disk_used_bytes, usage.disk_bytes),
  ]);
  return [title("Nodes"), table(["Name", "Role", "State", "CPU", "Memory", "Disk"], rows)];
}

/**
 * @param {Cluster} cluster
 * @param {import("./types").AccessLog} log It has only errors.
 */
export function requests(cluster, log) {
  const number = (/** @type {number} */ it) => it.toLocaleString("en");
  const hosts = log.hosts.map((it) => [`https://${it.host}` === cluster.api ? "Kubernetes API" : it.host, number(it.requests), number(it.client_errors), number(it.server_errors)]);
  // kubectl gets 404 and 409 in its ordinary work, and a scanner repeats one error endlessly.
  const isVisitors = (/** @type {import("./types").LoggedRequest} */ it) => `https://${it.host}` !== cluster.api || (it.reason !== null && it.status !== 499);
  /** @type {Map<string, {latest: import("./types").LoggedRequest, count: number}>} */
  const kinds = new Map();
  for (const request of log.requests.filter(isVisitors).reverse()) {
    const key = JSON.stringify([request.host, request.status, request.reason]);
    const kind = kinds.get(key) ?? { latest: request, count: 0 };
    kinds.set(key, { ...kind, count: kind.count + 1 });
  }
  const errors = [...kinds.values()].slice(0, 10).map(({ latest, count }) => [
    h("div", {}, h("code", {}, `${latest.method} ${latest.host}${latest.path.slice(0, 80)}`), h("p", { class: "note" }, `${latest.time.slice(0, 19).replace("T", " ")} UTC, from ${latest.client}`)),
    String(latest.status),
    number(count),
    latest.explanation === null ? "The application sent this." : `${sentence(latest.explanation)}.`,
  ]);
  return [
    title("Requests by host"),
    log.partial && h("p", { class: "alert warn" }, "A router does not respond, so its requests are missing."),
    tableOr(["Host", "Last 30 to 60 minutes", "4xx", "5xx"], hosts, "No recent requests."),
    title("Recent errors and rejections"),
    tableOr(["Latest request", "Status", "Recently", "Cause"], errors, "No recent errors."),
  ];
}

/**
 * Reads the 404s apart from the other errors, because a scanner's would fill any limit.
 * @param {string} path The cluster's.
 * @returns {Promise<import("./types").AccessLog>}
 */
export async function recentErrors(path) {
  /** @type {import("./types").AccessLog[]} */
  const logs = await Promise.all(["400-403", "404", "405-599"].map((status) => call("GET", `${path}/logs?status=${status}&limit=100`)));
  const requests = logs.flatMap((log) => log.requests).sort((one, other) => one.time.localeCompare(other.time));
  return { requests, partial: logs.some((log) => log.partial), hosts: logs[0]?.hosts ?? [] };
}
