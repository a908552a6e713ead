// Form fields from a plan's JSON Schema.

import { field, h, input, select } from "./dom.js";

/**
 * @typedef {import("./types").Schema} Schema
 * @typedef {import("./types").Parameters} Parameters
 * @typedef {{node: HTMLElement, read: () => unknown}} Control `read` gives `undefined` for an empty field.
 */

/** @param {string} name */
function labelOf(name) {
  const words = name.replaceAll("_", " ").replace(/\b(api|ca|id|oidc)\b/g, (it) => it.toUpperCase());
  return words.charAt(0).toUpperCase() + words.slice(1);
}

/**
 * @param {string} name
 * @param {Schema} schema
 * @param {any} value
 * @returns {Control}
 */
function control(name, schema, value) {
  const [types, label] = [[schema.type].flat(), labelOf(name)];
  if (types.includes("object")) {
    const parts = Object.entries(schema.properties ?? {}).map(([key, it]) => ({ key, ...control(key, it, value?.[key]) }));
    const read = () => {
      const filled = parts.map((it) => [it.key, it.read()]).filter((it) => it[1] !== undefined);
      return filled.length > 0 ? Object.fromEntries(filled) : undefined;
    };
    return { node: h("fieldset", {}, h("legend", {}, label), h("p", { class: "note" }, schema.description), ...parts.map((it) => it.node)), read };
  }
  const text = [value ?? ""].flat().join(", ");
  /** @type {HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement} */
  let made = input({ name, value: text });
  if (schema.enum !== undefined) {
    const values = text === "" ? ["", ...schema.enum] : schema.enum;
    made = select(name, values.map((it) => [it, it || "The plan's default"]), text);
  } else if (types.includes("integer")) {
    made = input({ name, value: text, type: "number", min: String(schema.minimum ?? ""), max: String(schema.maximum ?? "") });
  } else if (name === "ca") {
    made = h("textarea", { name, rows: "3", spellcheck: "false" }, text);
  }
  const read = () => {
    const typed = made.value.trim();
    if (typed === "") return undefined;
    if (types.includes("array")) return typed.split(/[\s,]+/).filter(Boolean);
    if (types.includes("boolean") && ["true", "false"].includes(typed)) return typed === "true";
    return types.includes("integer") ? Number(typed) : typed;
  };
  const hint = types.includes("array") ? `${schema.description}. Separate them with commas` : schema.description;
  return { node: field(label, made, hint), read };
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
  if (types.includes("boolean")) return false;
  throw new Error(`${labelOf(name)} cannot be removed: enter another value`);
}

/**
 * Parameters with a default come first, and the others are folded away.
 * @param {Schema} schema
 * @param {Parameters} current
 * @param {string[]} omitted Parameters that have controls elsewhere.
 * @returns {{nodes: HTMLElement[], changes: () => Parameters}} `changes` has what the user has edited.
 */
export function parameterFields(schema, current, omitted) {
  const listed = Object.entries(schema.properties ?? {}).filter(([name]) => !omitted.includes(name));
  const fields = listed.map(([name, it]) => {
    const made = control(name, it, current[name] ?? it.default);
    return { name, schema: it, initial: JSON.stringify(made.read()), ...made };
  });
  /** @param {boolean} hasDefault */
  const nodes = (hasDefault) => fields.filter((it) => (it.schema.default !== undefined) === hasDefault).map((it) => it.node);
  const more = h("details", {}, h("summary", {}, "More settings"), h("div", { class: "stack" }, ...nodes(false)));
  const changes = () => {
    const edited = fields.filter((it) => JSON.stringify(it.read()) !== it.initial);
    return Object.fromEntries(edited.map((it) => [it.name, it.read() ?? removal(it.name, it.schema)]));
  };
  return { nodes: [...nodes(true), more], changes };
}
