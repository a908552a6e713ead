// The form controls for a cluster's parameters.

import { choice, field, h, input, select, size } from "./dom.js";
import { counted } from "./text.js";

/**
 * @typedef {import("./types").Schema} Schema
 * @typedef {{node: HTMLElement, read: () => unknown}} Control `read` gives `undefined` for an empty field.
 * @typedef {object} Parameter
 * @property {string} name
 * @property {string} label
 * @property {Schema} schema
 * @property {any} value Its current value, or its default.
 * @property {import("./types").HostSize[]} sizes
 * @property {string[]} claims The cluster's claims.
 */

const DAYS = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

/**
 * @param {string} label
 * @param {string | undefined} hint
 * @param {...import("./dom.js").Child} children
 */
function group(label, hint, ...children) {
  return h("fieldset", {}, h("legend", {}, label), hint && h("p", { class: "note" }, hint), ...children);
}

/**
 * @param {string} type
 * @param {string} name
 * @param {string} value
 * @param {boolean} isChecked
 */
function box(type, name, value, isChecked) {
  const made = h("input", { type, name, value });
  made.checked = isChecked;
  return made;
}

/** @param {HTMLInputElement[]} boxes */
function checked(boxes) {
  return boxes.filter((it) => it.checked).map((it) => it.value);
}

/**
 * The control that a parameter's schema suggests.
 * @param {Parameter} parameter
 * @returns {Control}
 */
export function plain({ name, label, schema, value }) {
  const types = [schema.type].flat();
  const text = [value ?? ""].flat().join("\n");
  /** @type {HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement} */
  let made = input({ name, value: text });
  if (schema.enum !== undefined) {
    const values = text === "" ? ["", ...schema.enum] : schema.enum;
    made = select(name, values.map((it) => [it, it || "The plan's default"]), text);
  } else if (types.includes("integer")) {
    made = input({ name, value: text, type: "number", min: String(schema.minimum ?? ""), max: String(schema.maximum ?? "") });
  } else if (types.includes("array") || name === "ca") {
    made = h("textarea", { name, rows: "2", spellcheck: "false", autocapitalize: "none" }, text);
  }
  const read = () => {
    const typed = made.value.trim();
    if (typed === "") return undefined;
    if (types.includes("array")) return typed.split(/[\s,]+/).filter(Boolean);
    return types.includes("integer") ? Number(typed) : typed;
  };
  const hint = types.includes("array") ? `${schema.description}, one on each line` : schema.description;
  return { node: field(label, made, hint), read };
}

/**
 * @param {Parameter} parameter
 * @returns {Control}
 */
export function hostSize({ name, label, schema, value, sizes }) {
  const radios = (schema.enum ?? []).map((it) => box("radio", name, it, it === value));
  const labelled = radios.map((radio) => {
    const known = sizes.find((it) => it.name === radio.value);
    return choice(radio, radio.value, known && `${counted(known.cpus, "CPU")}, ${size(known.memory_bytes)} of memory`);
  });
  return { node: group(label, undefined, ...labelled), read: () => checked(radios)[0] };
}

/**
 * @param {Parameter} parameter
 * @returns {Control}
 */
export function gateway({ name, label, schema, value }) {
  const isOwn = typeof value === "string";
  const options = [
    ["false", "Off", "Only Ingresses serve applications"],
    ...(schema.not === undefined || value === true ? [["true", "Built in", "HTTPRoutes, served by Traefik"]] : []),
    ["own", "Your own controller", ""],
  ];
  const radios = options.map(([it = ""]) => box("radio", name, it, it === (isOwn ? "own" : String(value))));
  const service = input({ name: "gateway_service", value: isOwn ? value : "", placeholder: "NAMESPACE/SERVICE:PORT", required: "" });
  const own = field("The controller's Service", service);
  const update = () => (own.hidden = service.disabled = checked(radios)[0] !== "own");
  const hint = value === undefined ? "Without a choice, the plan decides" : undefined;
  const node = group(label, hint, ...radios.map((it, index) => choice(it, options[index]?.[1] ?? "", options[index]?.[2])), own);
  node.addEventListener("change", update);
  update();
  const read = () => {
    const [chosen] = checked(radios);
    return chosen === "own" ? service.value.trim() : chosen && chosen === "true";
  };
  return { node, read };
}

/**
 * @param {Parameter} parameter
 * @returns {Control}
 */
export function oidc(parameter) {
  const parts = [
    ["issuer", "Issuer", "The provider's URL, exactly as in its tokens"],
    ["client_id", "Client ID", "The audience that tokens must have"],
    ["username_claim", "User name claim", "Default: sub"],
    ["groups_claim", "Groups claim", "Default: groups"],
    ["ca", "CA certificate", "In PEM, if the provider has a private CA"],
  ].map(([name = "", label = "", description]) => ({ name, ...plain({ ...parameter, name, label, schema: { type: "string", description }, value: parameter.value?.[name] }) }));
  const read = () => {
    const filled = parts.map((it) => [it.name, it.read()]).filter((it) => it[1] !== undefined);
    return filled.length > 0 ? Object.fromEntries(filled) : undefined;
  };
  return { node: group(parameter.label, "Optional. It works beside the login that you use here", ...parts.map((it) => it.node)), read };
}

/**
 * @param {Parameter} parameter
 * @returns {Control}
 */
export function maintenanceWindow(parameter) {
  const [isUsual, listed = DAYS.join(), from = "", to = ""] = /^(?:([A-Za-z,]+) )?([012]\d:\d\d)-((?!24)[012]\d:\d\d)$/.exec(parameter.value ?? "") ?? [];
  if (parameter.value !== undefined && !(isUsual && listed.split(",").every((it) => DAYS.includes(it)))) return plain(parameter);
  const days = DAYS.map((it) => box("checkbox", "window_day", it, Boolean(isUsual) && listed.includes(it)));
  const start = input({ name: "window_start", type: "time", value: from || "22:00" });
  const end = input({ name: "window_end", type: "time", value: to || "04:00" });
  const hint = "The days on which security updates, upgrades and disruptive repairs may start. Without a day, the platform chooses";
  const node = group(parameter.label, hint, h("div", { class: "row days" }, ...days.map((it) => choice(it, it.value))), h("div", { class: "row" }, field("From (UTC)", start), field("Until (UTC)", end)));
  return { node, read: () => (checked(days).length > 0 ? `${checked(days).join()} ${start.value}-${end.value}` : undefined) };
}

/**
 * @param {Parameter} parameter
 * @returns {Control}
 */
export function dataLoss({ name, label, value }) {
  const options = new Map([["", "Only if its disk is gone"], ["0", "Never"], ["30m", "If at most 30 minutes of writes are lost"], ["2h", "If at most 2 hours of writes are lost"], ["1d", "If at most a day of writes is lost"]]);
  if (value !== undefined) {
    options.delete("");
    options.set(value, options.get(value) ?? `If at most ${value} of writes is lost`);
  }
  const made = select(name, [...options], value);
  return { node: field(label, made), read: () => made.value || undefined };
}

/**
 * @param {Parameter} parameter
 * @returns {Control | null}
 */
export function acceptedLosses({ name, label, claims }) {
  if (claims.length === 0) return null;
  const boxes = claims.map((it) => box("checkbox", name, it, false));
  const hint = "Only for fewer workers, or a worker that is down. A volume that cannot be moved is then restored from its backup, or else deleted with its worker";
  return { node: group(label, hint, ...boxes.map((it) => choice(it, it.value))), read: () => (checked(boxes).length > 0 ? checked(boxes) : undefined) };
}

/**
 * @param {Parameter} parameter
 * @returns {Control | null}
 */
export function claim({ name, label, schema, claims }) {
  if (claims.length === 0) return null;
  const made = select(name, ["", ...claims].map((it) => [it, it || "None"]));
  return { node: field(label, made, schema.description), read: () => made.value || undefined };
}
