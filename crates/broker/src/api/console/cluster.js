// A cluster's page.

import * as actions from "./actions.js";
import { call, pathOf } from "./api.js";
import * as applications from "./applications.js";
import { charts, merged } from "./charts.js";
import { badge, button, h, heading, messageOf, render } from "./dom.js";
import * as sections from "./sections.js";

/**
 * @typedef {import("./types").Context} Context
 * @typedef {import("./dom.js").Child} Child
 */

/** Volumes and traffic change slowly, and cost more to read. */
const SLOW_MILLISECONDS = 10_000;

/** @param {import("./types").Cluster} cluster */
function isRunning(cluster) {
  return ["updating", "healthy", "unhealthy", "unchecked"].includes(cluster.state);
}

/** @param {Context} context */
function controls(context) {
  const { cluster, account } = context;
  const [isAdmin, isIdle] = [account.role === "admin", isRunning(cluster) && cluster.state !== "updating"];
  const canUndelete = ["deleted", "failed"].includes(cluster.state) && cluster.backups.length > 0;
  return [
    isRunning(cluster) && button("Connect", () => actions.connect(context), { class: "primary" }),
    isAdmin && isIdle && button("Edit", () => actions.edit(context)),
    isAdmin && isIdle && cluster.upgrade !== null && button("Upgrade", () => actions.upgrade(context)),
    isAdmin && canUndelete && button("Undelete", () => actions.undelete(context), { class: "primary" }),
    isAdmin && !["deleting", "deleted"].includes(cluster.state) && button("Delete", () => actions.remove(context), { class: "danger" }),
  ];
}

/**
 * @param {import("./types").Membership} account
 * @param {string} name
 * @returns {import("./types").Page}
 */
export function clusterPage(account, name) {
  const path = pathOf("accounts", account.name, "clusters", name);
  /** @param {string} id */
  const panel = (id) => h("section", { id, class: "panel", "aria-label": id });
  const parts = {
    progress: h("div", { id: "progress", role: "status" }),
    notices: panel("notices"),
    overview: h("dl", { id: "overview", class: "panel padded" }),
    applications: panel("applications"),
    workloads: panel("workloads"),
    traffic: panel("traffic"),
    requests: panel("requests"),
    nodes: panel("nodes"),
    domains: panel("domains"),
    volumes: panel("volumes"),
    credentials: panel("credentials"),
    settings: panel("settings"),
    history: panel("history"),
  };
  const [state, buttons] = [h("span", { id: "state" }), h("div", { class: "row" })];
  let [range, slowKey, slowAt, requests] = ["hour", "", 0, 0];
  /** @type {Context} */
  let context;
  /** @type {import("./types").Traffic | undefined} */
  let traffic;

  /**
   * Fills a section from a route of its own, whose failure leaves the other sections working.
   * @param {HTMLElement} target
   * @param {string} title
   * @param {string | (() => Promise<unknown>)} route Or a function that makes the requests.
   * @param {(data: any) => Child[]} build
   */
  const load = async (target, title, route, build) => {
    if (!isRunning(context.cluster)) return render(target, null, () => []);
    try {
      const data = await (typeof route === "string" ? call("GET", path + route) : route());
      render(target, [data, context.cluster.state, context.cluster.applications?.volumes], () => build(data));
    } catch (error) {
      render(target, messageOf(error), () => [sections.title(title), h("p", { class: "alert" }, messageOf(error))]);
    }
  };

  const reload = () => {
    slowKey = "";
    refresh().catch(() => null);
  };

  /** @param {import("./types").Traffic} response */
  const trafficSection = (response) => {
    traffic = merged(traffic, response);
    const ranges = [["hour", "Hour"], ["day", "Day"]].map(([value = "", text = ""]) => {
      const choose = () => {
        range = value;
        reload();
      };
      const made = button(text, choose);
      made.setAttribute("aria-pressed", String(value === range));
      return made;
    });
    return [sections.title("Traffic", ...ranges), ...charts(traffic)];
  };

  const refresh = async () => {
    const own = ++requests;
    /** @type {import("./types").Cluster} */
    const cluster = await call("GET", path);
    if (own !== requests) return;
    // Buttons from earlier renderings hold this object too.
    context = Object.assign(context ?? {}, { account: { ...account, role: cluster.role ?? account.role }, path, cluster, refresh: reload });
    render(state, cluster.state, () => [badge(cluster.state)]);
    render(buttons, [cluster.state, cluster.upgrade, cluster.backups.length], () => controls(context));
    render(parts.progress, [cluster.operation, cluster.restorable_until], () => [sections.progress(context)]);
    render(parts.notices, cluster.notices, () => sections.notices(cluster));
    render(parts.overview, { ...cluster, operation: null, nodes: null, applications: null }, () => sections.overview(cluster));
    if (cluster.role === "member") return;
    render(parts.nodes, cluster.nodes, () => applications.nodes(cluster));
    render(parts.applications, [cluster.applications?.urls, cluster.applications?.ports, isRunning(cluster)], () => (isRunning(cluster) ? applications.addresses(cluster) : []));
    render(parts.workloads, cluster.applications?.unready ?? null, () => applications.workloads(cluster));
    render(parts.settings, cluster.parameters, () => sections.settings(cluster));
    render(parts.domains, [cluster.domains, cluster.state], () => (isRunning(cluster) ? sections.domains(context) : []));
    render(parts.history, [cluster.operation, cluster.history], () => sections.history(cluster));
    const key = `${cluster.state} ${cluster.operation.started}`;
    if (key === slowKey && Date.now() - slowAt < SLOW_MILLISECONDS) return;
    [slowKey, slowAt] = [key, Date.now()];
    await Promise.all([
      load(parts.traffic, "Traffic", `/traffic?range=${range}`, trafficSection),
      load(parts.requests, "Requests by host", () => applications.recentErrors(path), (it) => applications.requests(context.cluster, it)),
      load(parts.volumes, "Volumes", "/volumes", (it) => sections.volumes(context, it.volumes, it.stale)),
      load(parts.credentials, "Credentials", "/credentials", (it) => sections.credentials(context, it.credentials)),
    ]);
  };

  const back = h("nav", { "aria-label": "Breadcrumb" }, h("a", { href: `#${pathOf(account.name)}` }, "← Clusters"));
  const top = h("div", { class: "row spread" }, h("div", { class: "row" }, heading(name), state), buttons);
  return { title: name, content: [back, top, ...Object.values(parts)], refresh };
}
