// The dialogs of a cluster's page.

import { call, pathOf } from "./api.js";
import { command, dialog, download, field, h, input, messageOf, moment, select } from "./dom.js";
import { parameterFields } from "./fields.js";
import { NAME, NAME_HINT } from "./order.js";
import { counted } from "./text.js";

/** @typedef {import("./types").Context} Context */

/**
 * @param {Context} context
 * @param {string} method
 * @param {string} route Below the cluster.
 * @param {unknown} [body]
 */
async function change(context, method, route, body) {
  const result = await call(method, context.path + route, body);
  context.refresh();
  return result;
}

/** @param {string} text */
function paragraph(text) {
  return h("p", {}, text);
}

/** @param {Context} context */
export function connect({ account, cluster, path }) {
  const name = `${cluster.name}.${account.name}@${location.host}`;
  const submit = async () => {
    /** @type {import("./types").Token} */
    const { server, certificate_authority_data } = await call("POST", `${path}/token`);
    const args = ["token", "--server", location.host, "--account", account.name, "--", cluster.name];
    const exec = { apiVersion: "client.authentication.k8s.io/v1", command: "gatehouse", args, interactiveMode: "Never" };
    const config = {
      apiVersion: "v1",
      kind: "Config",
      clusters: [{ name, cluster: { server, "certificate-authority-data": certificate_authority_data ?? undefined } }],
      users: [{ name, user: { exec } }],
      contexts: [{ name, context: { cluster: name, user: name } }],
      "current-context": name,
    };
    download(`${cluster.name}.kubeconfig`, `${JSON.stringify(config, null, 2)}\n`);
  };
  // A platform chooses its own IDs, which can have any characters.
  const quoted = /^\w[\w.-]*$/.test(cluster.name) ? cluster.name : `-- '${cluster.name.replaceAll("'", "'\\''")}'`;
  const body = [
    paragraph("With the command gatehouse, kubectl acts as you, with tokens that renew themselves:"),
    command(`gatehouse login ${location.host} --account ${account.name}\ngatehouse use ${quoted}`),
    paragraph("The kubeconfig below replaces the second command, and holds no secret. For one that works without gatehouse, an administrator can create a credential."),
  ];
  dialog(`Connect to ${cluster.name}`, { body, action: "Download kubeconfig", submit });
}

/**
 * @param {Context} context
 * @returns {Promise<void>}
 */
export async function edit(context) {
  const { cluster } = context;
  /** @type {[import("./types").Plans, {volumes: import("./types").Volume[]}]} */
  let responses;
  try {
    responses = await Promise.all([call("GET", "/plans"), call("GET", `${context.path}/volumes`).catch(() => ({ volumes: [] }))]);
  } catch (error) {
    return dialog(`Edit ${cluster.name}`, { body: [h("p", { class: "alert" }, messageOf(error))], action: "Try again", submit: () => edit(context) });
  }
  const [{ plans, sizes }, { volumes }] = responses;
  const claims = volumes.filter((it) => it.node !== null).map((it) => it.claim);
  const current = { ...cluster.parameters, workers: cluster.workers, size: cluster.size };
  const forms = new Map(plans.map((it) => [it.name, parameterFields(it.update_schema, { current, omitted: ["domains"], sizes, claims })]));
  const plan = select("plan", [...new Set([cluster.plan, ...forms.keys()])].map((it) => [it, it]), cluster.plan);
  const settings = h("div", { class: "stack" });
  const showSettings = () => settings.replaceChildren(...(forms.get(plan.value)?.nodes ?? [paragraph("This plan is no longer offered: choose another.")]));
  plan.addEventListener("change", showSettings);
  showSettings();
  const submit = () => {
    const [fields, isMoving] = [forms.get(plan.value), plan.value !== cluster.plan];
    // Another plan has other defaults, and the form shows the current values.
    const kept = isMoving && cluster.nodes.some((it) => it.role === "worker") ? { workers: cluster.workers } : {};
    const parameters = { ...kept, ...(isMoving && { size: cluster.size }), ...fields?.changes() };
    return change(context, "PATCH", "", { plan: isMoving ? plan.value : undefined, parameters });
  };
  dialog(`Edit ${cluster.name}`, { body: [field("Plan", plan), settings], action: "Save", submit });
}

/** @param {Context} context */
export function upgrade(context) {
  const { name, upgrade, kubernetes } = context.cluster;
  const target = upgrade === kubernetes ? "a newer release with the same Kubernetes" : `Kubernetes ${upgrade}`;
  const body = [paragraph(`This upgrades to ${target} now, whatever the maintenance window. Pods may restart. It cannot be undone.`)];
  dialog(`Upgrade ${name}`, { body, action: "Upgrade", submit: () => change(context, "PATCH", "", { upgrade: true }) });
}

/** @param {Context} context */
export function cancel(context) {
  const body = [paragraph("The update stops after its current step, and the cluster returns to its earlier settings. An upgrade that has begun is completed later.")];
  dialog("Stop the update", { body, action: "Stop the update", cancel: "Let it continue", isDestructive: true, submit: () => change(context, "POST", "/cancel") });
}

/** @param {Context} context */
export function remove(context) {
  const { name, undelete_seconds: seconds } = context.cluster;
  const span = seconds >= 2 * 86400 ? counted(Math.floor(seconds / 86400), "day") : counted(Math.floor(seconds / 60), "minute");
  const undo = seconds > 0 ? `You can undo that for ${span}.` : "That cannot be undone.";
  const typed = input({ name: "confirm", required: "" });
  const submit = async () => {
    if (typed.value.trim() !== name) throw new Error("that is not the cluster's name");
    await change(context, "DELETE", "");
  };
  const body = [paragraph(`This deletes the cluster with its applications and volumes. ${undo}`), field("Type its name to confirm", typed)];
  dialog(`Delete ${name}`, { body, action: "Delete", isDestructive: true, submit });
}

/** @param {Context} context */
export function undelete(context) {
  const { name, backups } = context.cluster;
  const backup = select("backup", backups.map((it) => [it, moment(it)]));
  const renamed = input({ name: "name", value: name, required: "" });
  const submit = async () => {
    const isRenamed = renamed.value !== name;
    await call("POST", `${context.path}/undelete`, { backup: backup.value, name: isRenamed ? renamed.value : undefined });
    if (isRenamed) location.hash = pathOf(context.account.name, "clusters", renamed.value);
    else context.refresh();
  };
  const body = [paragraph("The cluster comes back on new hosts, with its objects and volumes. Its credentials stay revoked."), field("Backup", backup), field("Name", renamed)];
  dialog(`Undelete ${name}`, { body, action: "Undelete", submit });
}

/** @param {Context} context */
export function addDomain(context) {
  const domain = input({ name: "domain", required: "", pattern: "\\s*[^.\\s].*", inputmode: "url" });
  const body = [field("Host name", domain, "Such as www.shop.example. The DNS records to create are shown afterwards")];
  dialog("Add a domain", { body, action: "Add", submit: () => change(context, "PUT", pathOf("domains", domain.value.trim())) });
}

/**
 * @param {Context} context
 * @param {string} domain
 */
export function removeDomain(context, domain) {
  const submit = () => change(context, "DELETE", pathOf("domains", domain));
  dialog(`Remove ${domain}`, { body: [paragraph("Visitors will no longer reach it.")], action: "Remove", isDestructive: true, submit });
}

/** @param {Context} context */
export function backUp(context) {
  const name = input({ name: "restore_point" });
  const submit = () => change(context, "PATCH", "", { parameters: { back_up_volumes: true, restore_point: name.value.trim() || undefined } });
  const hint = "Optional. A named restore point stays until you delete it, and counts against your quota";
  dialog("Back up the volumes", { body: [paragraph("This adds a restore point of all volumes."), field("Name", name, hint)], action: "Back up", submit });
}

/**
 * @param {Context} context
 * @param {string} name
 */
export function deleteRestorePoint(context, name) {
  const submit = () => change(context, "PATCH", "", { parameters: { delete_restore_point: name } });
  dialog(`Delete ${name}`, { body: [paragraph("This restore point is then kept only as long as an unnamed one.")], action: "Delete", isDestructive: true, submit });
}

/** @param {import("./types").RestorePoint} point */
function pointLabel({ time, bytes, names, undo, superseded, unreadable }) {
  const parts = [time.replace("T", " ").replace("Z", " UTC"), `${Math.ceil(bytes / 2 ** 20)} MiB`, ...names, undo && "undo point", superseded && "superseded by a restore", unreadable && "unreadable"];
  return parts.filter(Boolean).join(" · ");
}

/**
 * @param {Context} context
 * @param {import("./types").Volume} volume
 */
export function restore(context, { claim, restore_points }) {
  const ordinary = restore_points.find((it) => !it.undo && !it.superseded && !it.unreadable);
  const time = select("backup", restore_points.map((it) => [it.time, pointLabel(it)]), ordinary?.time);
  const copy = input({ name: "as" });
  const undo = select("without_undo", [["", "Keep it for a day, in an undo point"], ["true", "Delete it"]]);
  const effect = h("p", { role: "status" });
  const group = () => [claim, ...(restore_points.find((it) => it.time === time.value)?.captured_with ?? [])];
  const explain = () => {
    undo.disabled = copy.value.trim() !== "";
    effect.textContent = undo.disabled ? `${claim} stays as it is.` : `This replaces the data of ${group().join(" and ")}, and restarts the pods that use it.`;
  };
  for (const control of [time, copy]) control.addEventListener("input", explain);
  explain();
  const submit = () => {
    const name = copy.value.trim();
    const claims = name ? [{ claim, as: name }] : group().map((it) => ({ claim: it }));
    return change(context, "PATCH", "", { parameters: { restore_volumes: claims, backup: time.value, without_undo: undo.value !== "" } });
  };
  const body = [field("Restore point", time), field("Name of a new claim", copy, "If you leave it empty, the claim's own data is replaced"), field("Replaced data", undo), effect];
  dialog(`Restore ${claim}`, { body, action: "Restore", isDestructive: true, submit });
}

/** @param {Context} context */
export function createCredential(context) {
  const name = input({ name: "name", ...NAME });
  const role = select("role", ["cluster-admin", "edit", "view"].map((it) => [it, it]));
  const [namespace, expires] = [input({ name: "namespace" }), input({ name: "expires" })];
  const submit = async () => {
    const request = { role: role.value, namespace: namespace.value.trim() || undefined, expires: expires.value.trim() || undefined };
    const { kubeconfig } = await change(context, "PUT", pathOf("credentials", name.value), request);
    download(`${context.cluster.name}-${name.value}.kubeconfig`, kubeconfig);
  };
  const body = [
    paragraph("It belongs to the account, and works until it expires or is revoked, even if you leave."),
    field("Name", name, NAME_HINT),
    field("Role", role),
    field("Namespace", namespace, "Limits the role to this namespace. Empty for all"),
    field("Lifetime", expires, "10m to 365d. Empty for the operator's default"),
  ];
  dialog("Create a credential", { body, action: "Create and download", submit });
}

/**
 * @param {Context} context
 * @param {string} name
 */
export function downloadCredential(context, name) {
  const submit = async () => {
    const { kubeconfig } = await call("GET", context.path + pathOf("credentials", name));
    download(`${context.cluster.name}-${name}.kubeconfig`, kubeconfig);
  };
  dialog(`Download ${name}`, { body: [paragraph("Whoever has this file can use the cluster. The list of credentials will show that you have it.")], action: "Download", submit });
}

/**
 * @param {Context} context
 * @param {string} name
 */
export function revoke(context, name) {
  const submit = () => change(context, "DELETE", pathOf("credentials", name));
  dialog(`Revoke ${name}`, { body: [paragraph("Whatever uses this credential will lose access.")], action: "Revoke", isDestructive: true, submit });
}
