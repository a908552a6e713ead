// The sections of a cluster's page.

import * as actions from "./actions.js";
import { badge, button, copyable, h, meter, moment, sentence, size, table } from "./dom.js";
import { labelOf } from "./fields.js";

/**
 * @typedef {import("./types").Cluster} Cluster
 * @typedef {import("./types").Context} Context
 * @typedef {import("./dom.js").Child} Child
 */

/**
 * @param {string} text
 * @param {...Child} buttons
 */
export function title(text, ...buttons) {
  return h("div", { class: "row spread" }, h("h2", {}, text), h("div", { class: "row" }, ...buttons));
}

/**
 * @param {string[]} columns
 * @param {Child[][]} rows
 * @param {string} empty
 */
export function tableOr(columns, rows, empty) {
  return rows.length > 0 ? table(columns, rows) : h("p", { class: "muted" }, empty);
}

/**
 * A cluster takes one operation at a time.
 * @param {Context} context
 */
function canChange({ account, cluster }) {
  return account.role === "admin" && cluster.operation.state !== "in progress";
}

/** @param {Context} context */
export function progress(context) {
  const { operation, restorable_until, state, backups } = context.cluster;
  if (operation.state === "in progress") {
    const stop = operation.cancellable && context.account.role === "admin" && button("Stop the update", () => actions.cancel(context));
    return h("div", { class: `alert row spread ${operation.failure ? "warn" : "busy"}` }, h("span", {}, `${sentence(operation.description)}…`), stop);
  }
  if (operation.state === "failed") {
    const advice = backups.length > 0 ? ". Its backups are intact: undelete it again." : ". Delete the cluster, and create it again.";
    return h("p", { class: "alert" }, operation.description, state === "failed" && advice);
  }
  return restorable_until !== null && h("p", { class: "alert warn" }, `This cluster is deleted. You can undelete it until ${moment(restorable_until)}.`);
}

/** @param {Cluster} cluster */
export function notices(cluster) {
  if (cluster.notices.length === 0) return [];
  return [title("Notices"), h("ul", {}, ...cluster.notices.map((it) => h("li", {}, sentence(it))))];
}

/** @param {Cluster} cluster */
export function overview(cluster) {
  /** @type {(name: string, value: Child, width?: string) => HTMLElement} */
  const fact = (name, value, width = "") => h("div", { class: width }, h("dt", {}, name), h("dd", {}, value));
  const offer = cluster.upgrade === cluster.kubernetes ? "a newer release" : cluster.upgrade;
  return [
    fact("Plan", cluster.plan),
    fact("Kubernetes", cluster.upgrade === null ? cluster.kubernetes : `${cluster.kubernetes} (${offer} is available)`),
    fact("Workers", `${cluster.workers} × ${cluster.size}`),
    fact("Last health check", cluster.checked === null ? "None" : moment(cluster.checked)),
    fact("Security updates", cluster.security_updates ? `${cluster.security_updates.window} UTC` : "Not scheduled"),
    fact("API", copyable(cluster.api), "wide"),
    fact("Host names for applications", copyable(cluster.apps), "wide"),
  ];
}

/** @param {Cluster} cluster */
export function settings({ parameters }) {
  /** @type {(value: any) => string} */
  const text = (value) => (Array.isArray(value) ? value.join(", ") : typeof value === "object" ? value.issuer ?? "" : { true: "Built in", false: "Off" }[String(value)] ?? String(value || ""));
  const chosen = Object.entries(parameters).filter(([name, value]) => !["workers", "size", "domains"].includes(name) && text(value) !== "");
  if (chosen.length === 0) return [];
  return [title("Settings"), table(["Setting", "Value"], chosen.map(([name, value]) => [labelOf(name), text(value)]))];
}

/** @param {Context} context */
export function domains(context) {
  /** @param {import("./types").Domain} domain */
  const todo = ({ problem, missing_records }) => {
    if (missing_records.length === 0) return problem && sentence(problem);
    const records = missing_records.map((it) => h("div", { class: "stack record" }, h("strong", {}, `${it.type} record`), h("div", {}, "Name ", copyable(it.name)), h("div", {}, "Value ", copyable(it.value))));
    return h("div", { class: "stack" }, problem && h("p", {}, sentence(problem)), ...records);
  };
  const rows = context.cluster.domains.map((it) => [
    it.name,
    badge(it.problem === null ? "ready" : "pending"),
    todo(it),
    h("div", { class: "row" }, canChange(context) && button("Remove", () => actions.removeDomain(context, it.name), { of: it.name })),
  ]);
  return [
    title("Domains", canChange(context) && button("Add domain", () => actions.addDomain(context))),
    tableOr(["Name", "State", "To do", "Actions"], rows, "No domains. Add one to serve applications under your own host name."),
  ];
}

/**
 * @param {Context} context
 * @param {import("./types").Volume[]} list
 * @param {boolean} isStale Whether a check is due that may find more.
 */
export function volumes(context, list, isStale) {
  const named = new Map(list.flatMap((it) => it.restore_points).flatMap((point) => point.names.map((name) => [name, point.time])));
  const namedRows = [...named].map(([name, time]) => {
    const remove = canChange(context) && button("Delete", () => actions.deleteRestorePoint(context, name), { of: name });
    return [name, moment(time), h("div", { class: "row" }, remove)];
  });
  const rows = list.map((it) => {
    const [newest] = it.restore_points;
    const restore = newest && canChange(context) && button("Restore", () => actions.restore(context, it), { of: it.claim });
    const usage = context.cluster.applications?.volumes.find(({ claim }) => claim === it.claim);
    const used = usage && meter(`Use of ${it.claim}`, Math.max(usage.used_bytes / usage.capacity_bytes, (usage.space_percent ?? 0) / 100, (usage.inodes_percent ?? 0) / 100), `${size(usage.used_bytes)} of ${size(usage.capacity_bytes)}`);
    return [it.claim, it.node ?? (usage ? "Unknown" : "None"), used, newest ? `${it.restore_points.length}, the newest from ${moment(newest.time)}` : "None", h("div", { class: "row" }, restore)];
  });
  return [
    title("Volumes", canChange(context) && button("Back up now", () => actions.backUp(context))),
    tableOr(["Claim", "Node", "Used", "Restore points", "Actions"], rows, isStale ? "Looking for volumes…" : "No volumes. A PersistentVolumeClaim gets one."),
    named.size > 0 && table(["Named restore point", "Time", "Actions"], namedRows),
  ];
}

/**
 * @param {Context} context
 * @param {import("./types").Credential[]} list
 */
export function credentials(context, list) {
  const isAdmin = context.account.role === "admin";
  const rows = list.map((it) => {
    const get = isAdmin && it.state === "valid" && button("Download", () => actions.downloadCredential(context, it.name), { of: it.name });
    const revoke = isAdmin && button("Revoke", () => actions.revoke(context, it.name), { of: it.name });
    const role = it.namespace === null ? it.role : `${it.role} in ${it.namespace}`;
    return [it.name, badge(it.state), role, it.expires && moment(it.expires), [it.created_by ?? [], it.downloaded_by].flat().join(", "), h("div", { class: "row" }, get, revoke)];
  });
  return [
    title("Credentials", isAdmin && button("Create credential", () => actions.createCredential(context))),
    tableOr(["Name", "State", "Role", "Expires", "Held by", "Actions"], rows, "No credentials. A credential is a kubeconfig with a fixed lifetime, for CI and other automation."),
  ];
}

/** @param {Cluster} cluster */
export function history(cluster) {
  const rows = [cluster.operation, ...cluster.history].map((it, index) => [moment(it.started), it.request, it.requested_by, badge(it.state), (index === 0 || it.state !== "succeeded") && sentence(it.description)]);
  return [title("Recent operations"), table(["Started", "Request", "By", "State", "Details"], rows)];
}
