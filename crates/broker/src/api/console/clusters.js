// The list of an account's clusters.

import { call, pathOf } from "./api.js";
import { badge, h, heading, moment, render, table } from "./dom.js";
import { counted } from "./text.js";

/** @param {import("./types").Summary} cluster */
function remark(cluster) {
  if (cluster.operation.state !== "succeeded") return cluster.operation.description;
  if (cluster.restorable_until !== null) return `Can be restored until ${moment(cluster.restorable_until)}`;
  if (cluster.notices.length > 0) return counted(cluster.notices.length, "notice");
  if (cluster.upgrade === cluster.kubernetes) return "Can be upgraded to a newer release";
  return cluster.upgrade && `Can be upgraded to ${cluster.upgrade}`;
}

/**
 * @param {import("./types").Membership} account
 * @returns {import("./types").Page}
 */
export function clustersPage(account) {
  const isAdmin = account.role === "admin";
  const [quota, list] = [h("p", { class: "muted" }), h("div", { class: "panel" })];
  const create = isAdmin && h("a", { class: "button primary", href: `#${pathOf(account.name, "new")}` }, "Create cluster");
  /** @param {import("./types").Summary} it */
  const row = (it) => {
    const link = h("a", { href: `#${pathOf(account.name, "clusters", it.name)}` }, it.name);
    return [link, badge(it.state), it.plan, it.kubernetes, String(it.workers), remark(it)];
  };
  const empty = () => {
    const advice = isAdmin ? "Create one here, or with: gatehouse create NAME" : "An administrator of this account can create one.";
    return h("div", { class: "stack empty" }, h("h2", {}, "No clusters yet"), h("p", { class: "muted" }, advice));
  };
  const refresh = async () => {
    /** @type {import("./types").Clusters} */
    const { clusters, used, quota: limit } = await call("GET", pathOf("accounts", account.name, "clusters"));
    render(quota, [used, limit], () => [`Account ${account.name} · ${used.clusters} of ${counted(limit.clusters, "cluster")} · ${used.hosts} of ${counted(limit.hosts, "host")}`]);
    render(list, clusters, () => [clusters.length > 0 ? table(["Name", "State", "Plan", "Kubernetes", "Workers", "Note"], clusters.map(row)) : empty()]);
  };
  return { title: "Clusters", content: [h("div", { class: "row spread" }, h("div", {}, heading("Clusters"), quota), create), list], refresh };
}
