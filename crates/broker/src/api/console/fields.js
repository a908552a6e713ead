// The form for a cluster's parameters. The plan's JSON Schema says which of them exist.

import * as controls from "./controls.js";
import { h } from "./dom.js";

/**
 * @typedef {import("./types").Schema} Schema
 * @typedef {import("./types").Parameters} Parameters
 * @typedef {(parameter: import("./controls.js").Parameter) => import("./controls.js").Control | null} Maker
 */

/**
 * The groups in the order of their use, each with its parameters. All but the first are folded away.
 * @type {[title: string, parameters: [name: string, label: string, maker?: Maker][]][]}
 */
const GROUPS = [
  ["", [["workers", "Workers"], ["size", "Size of each worker", controls.hostSize]]],
  ["Applications", [["domains", "Your own domains"], ["apps_allow", "Allowed visitors"], ["apps_deny", "Denied visitors"], ["apps_rate_limit", "Rate limit"], ["gateway", "Gateway API", controls.gateway]]],
  ["Kubernetes API and security", [["api_allow", "Allowed clients"], ["pod_security", "Pod Security level"], ["oidc", "Your own login provider", controls.oidc]]],
  ["Maintenance and data", [
    ["maintenance_window", "Maintenance window", controls.maintenanceWindow],
    ["max_data_loss", "Restore a dead worker's volumes automatically", controls.dataLoss],
    ["accept_data_loss", "Volumes that may be lost", controls.acceptedLosses],
    ["convert_volume", "Convert a volume", controls.claim],
  ]],
];

/** @param {string} name A parameter's. */
export function labelOf(name) {
  return GROUPS.flatMap((it) => it[1]).find((it) => it[0] === name)?.[1] ?? name;
}

/**
 * The value that removes an earlier choice.
 * @param {string} name
 * @param {Schema} schema
 */
function removal(name, schema) {
  const types = [schema.type].flat();
  if (types.includes("array")) return [];
  if (types.includes("object")) return {};
  if (schema.minimum === 0) return 0;
  throw new Error(`${labelOf(name)} cannot be removed: enter another value`);
}

/**
 * @param {Schema} schema
 * @param {{current?: Parameters, omitted?: string[], sizes: import("./types").HostSize[], claims?: string[]}} options `omitted` have controls elsewhere.
 * @returns {{nodes: HTMLElement[], changes: () => Parameters}} `changes` has what the user has edited.
 */
export function parameterFields(schema, { current = {}, omitted = [], sizes, claims = [] }) {
  const groups = GROUPS.map(([title, parameters]) => {
    const fields = parameters.flatMap(([name, label, make = controls.plain]) => {
      const own = omitted.includes(name) ? undefined : schema.properties?.[name];
      const control = own && make({ name, label, schema: own, value: current[name] ?? own.default, sizes, claims });
      return own && control ? [{ name, schema: own, initial: JSON.stringify(control.read()), ...control }] : [];
    });
    for (const { name, node } of fields) Object.assign(node.dataset, { parameter: name, label: labelOf(name) });
    const content = h("div", { class: "stack" }, ...fields.map((it) => it.node));
    return { fields, node: title ? h("details", { class: "group" }, h("summary", {}, title), content) : content };
  });
  const changes = () => {
    const edited = groups.flatMap((it) => it.fields).filter((it) => JSON.stringify(it.read()) !== it.initial);
    return Object.fromEntries(edited.map((it) => [it.name, it.read() ?? removal(it.name, it.schema)]));
  };
  return { nodes: groups.map((it) => it.node), changes };
}
