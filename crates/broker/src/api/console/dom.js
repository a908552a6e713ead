// Building blocks of the pages. Strings become text nodes, never markup.

import { element } from "./text.js";

/** @typedef {Node | string | false | null | undefined} Child What is not a node or a string is left out. */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Record<string, string>} attributes
 * @param {...Child} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, attributes, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...present(children));
  return made;
}

/** @param {Child[]} children */
function present(children) {
  return children.flatMap((it) => (it ? [it] : []));
}

/** @type {WeakMap<HTMLElement, string>} */
const shown = new WeakMap();

/**
 * Rebuilds an element's content if its data has changed, and keeps the keyboard's place.
 * @param {HTMLElement} target
 * @param {unknown} data
 * @param {() => Child[]} build
 */
export function render(target, data, build) {
  const text = JSON.stringify(data);
  if (shown.get(target) === text) return;
  shown.set(target, text);
  const focused = target.contains(document.activeElement) ? nameOf(document.activeElement) : null;
  target.replaceChildren(...present(build()));
  if (focused !== null) refocus(focused);
}

/** @param {Element | null} control */
function nameOf(control) {
  return control?.getAttribute("aria-label") ?? control?.textContent ?? "";
}

/**
 * Focuses the page's control of this name or, if that is gone, its heading.
 * @param {string} name
 */
function refocus(name) {
  const controls = [...document.querySelectorAll("#page :is(a, button)")];
  const found = controls.find((it) => nameOf(it) === name) ?? document.querySelector("h1");
  if (found instanceof HTMLElement) found.focus({ preventScroll: true });
}

/** @param {unknown} error */
export function messageOf(error) {
  return sentence(error instanceof Error ? error.message : String(error));
}

/**
 * Capitalises a message, unless it starts with a name.
 * @param {string} text
 */
export function sentence(text) {
  return /^[a-z]+ /.test(text) ? text.charAt(0).toUpperCase() + text.slice(1) : text;
}

/** @param {string} time RFC 3339, in UTC. */
export function moment(time) {
  return `${time.slice(0, 10)} ${time.slice(11, 16)} UTC`;
}

/** @param {string} text */
export function heading(text) {
  return h("h1", { tabindex: "-1" }, text);
}

/** @type {Record<string, string>} */
const TONES = {
  healthy: "good", up: "good", ready: "good", valid: "good", succeeded: "good",
  unhealthy: "bad", down: "bad", failed: "bad",
  "not ready": "bad",
  unchecked: "warn", unknown: "warn", pending: "warn", expired: "warn",
  creating: "busy", updating: "busy", deleting: "busy", joining: "busy", leaving: "busy", "in progress": "busy",
};

/** @param {string} state */
export function badge(state) {
  return element("span", `badge ${TONES[state] ?? ""}`, state);
}

/**
 * @param {string} text
 * @param {() => void} action
 * @param {{class?: string, of?: string}} [options] `of`: what it acts on, for screen readers.
 */
export function button(text, action, options = {}) {
  const made = h("button", { type: "button", class: options.class ?? "" }, text);
  if (options.of !== undefined) made.setAttribute("aria-label", `${text} ${options.of}`);
  made.addEventListener("click", action);
  return made;
}

/**
 * A text to type elsewhere, with a button that copies it.
 * @param {string} text
 * @param {HTMLElement} [shown] What shows it.
 */
export function copyable(text, shown = h("code", {}, text)) {
  const copy = async () => {
    const isCopied = await navigator.clipboard.writeText(text).then(() => true, () => false);
    // Where the browser refuses, the user can still press Ctrl-C.
    if (!isCopied) getSelection()?.selectAllChildren(shown);
    made.textContent = isCopied ? "Copied" : "Selected";
    setTimeout(() => (made.textContent = "Copy"), 2000);
  };
  const made = button("Copy", copy, { class: "copy", of: text.slice(0, 80) });
  return h("span", { class: "copyable" }, shown, made);
}

/** @param {string} text Lines for a shell. */
export function command(text) {
  return h("div", { class: "command" }, copyable(text, h("pre", {}, text)));
}

/** @param {number} bytes */
export function size(bytes) {
  return bytes < 2 ** 30 ? `${Math.round(bytes / 2 ** 20)} MiB` : `${Number((bytes / 2 ** 30).toFixed(1))} GiB`;
}

/**
 * @param {string} label For screen readers.
 * @param {number} share From 0 to 1.
 * @param {string} text
 */
export function meter(label, share, text) {
  return h("div", { class: "gauge" }, h("meter", { "aria-label": label, value: String(share), low: "0.7", high: "0.85", optimum: "0" }), h("span", {}, text));
}

/**
 * A checkbox or a radio button with its label.
 * @param {HTMLInputElement} control
 * @param {string} label
 * @param {string} [detail]
 */
export function choice(control, label, detail) {
  return h("label", { class: "choice" }, control, h("span", {}, label, detail && " ", detail && h("span", { class: "muted" }, detail)));
}

/**
 * A column named "Actions" has no visible name.
 * @param {string[]} columns
 * @param {Child[][]} rows
 */
export function table(columns, rows) {
  const head = columns.map((it) => h("th", { scope: "col" }, it === "Actions" ? element("span", "hidden", it) : it));
  /** @type {(child: Child, index: number) => HTMLElement} */
  const cell = (child, index) => {
    const label = columns[index] ?? "";
    return h("td", label === "Actions" ? { class: "actions" } : { "data-label": label }, child);
  };
  return h("table", {}, h("thead", {}, h("tr", {}, ...head)), h("tbody", {}, ...rows.map((it) => h("tr", {}, ...it.map(cell)))));
}

let lastId = 0;

/**
 * A control with its label.
 * @param {string} label
 * @param {HTMLElement} control
 * @param {string} [hint]
 */
export function field(label, control, hint) {
  control.id = `field-${++lastId}`;
  if (hint) control.setAttribute("aria-describedby", `hint-${lastId}`);
  return h("div", { class: "field" }, h("label", { for: control.id }, label), control, hint && h("p", { class: "note", id: `hint-${lastId}` }, hint));
}

/** @param {Record<string, string>} attributes */
export function input(attributes) {
  return h("input", { autocomplete: "off", autocapitalize: "none", spellcheck: "false", ...attributes });
}

/**
 * @param {string} name
 * @param {[value: string, text: string][]} options
 * @param {string} [selected]
 */
export function select(name, options, selected) {
  return h("select", { name }, ...options.map(([value, text]) => h("option", value === selected ? { value, selected: "" } : { value }, text)));
}

/**
 * @typedef {object} Form
 * @property {Child[]} body
 * @property {string} action The text of its button.
 * @property {() => Promise<void>} submit Its error is shown in the form, which keeps its values.
 * @property {boolean} [isDestructive]
 */

/**
 * @param {Form} options
 * @param {Child} [cancel]
 */
export function form({ body, action, submit, isDestructive }, cancel) {
  const error = h("p", { class: "alert", role: "alert", hidden: "" });
  const send = h("button", { class: isDestructive ? "primary danger" : "primary" }, action);
  const made = h("form", {}, ...body, error, h("div", { class: "row end" }, cancel, send));
  // The browser cannot point at an invalid field that is folded away.
  made.addEventListener("invalid", ({ target }) => target instanceof Element && target.closest("details")?.setAttribute("open", ""), true);
  made.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (send.hasAttribute("aria-disabled")) return;
    send.setAttribute("aria-disabled", "true");
    error.hidden = true;
    try {
      await submit();
    } catch (cause) {
      place(error, messageOf(cause), made);
      error.hidden = false;
      error.scrollIntoView({ block: "nearest" });
    }
    send.removeAttribute("aria-disabled");
  });
  return made;
}

/**
 * Shows an error below the field of the parameter that it names, with that field's label, or else above the form's buttons.
 * @param {HTMLElement} error
 * @param {string} message
 * @param {HTMLElement} parent The form.
 */
function place(error, message, parent) {
  const [path, name, index] = /parameters\.(\w+)(?:\[(\d+)\])?/.exec(message) ?? [];
  const named = path ? parent.querySelector(`[data-parameter="${name}"]`) : null;
  if (!(path && named instanceof HTMLElement)) {
    error.textContent = message;
    parent.lastElementChild?.before(error);
    return;
  }
  const entry = index === undefined ? "" : `, entry ${Number(index) + 1}`;
  error.textContent = message.replace(path, () => `${named.dataset["label"]}${entry}`);
  named.closest("details")?.setAttribute("open", "");
  named.after(error);
}

/**
 * Opens a form above the page. It closes when the form has succeeded.
 * @param {string} title
 * @param {Form & {cancel?: string, isFinal?: boolean}} options `cancel` names the button that closes it; `isFinal` leaves that out.
 */
export function dialog(title, options) {
  const opener = nameOf(document.activeElement);
  const made = h("dialog", { "aria-label": title });
  const submit = () => options.submit().then(() => made.close());
  const cancel = options.isFinal ? null : button(options.cancel ?? "Cancel", () => made.close());
  made.append(h("div", { class: "body" }, h("h2", {}, title), form({ ...options, submit }, cancel)));
  made.addEventListener("close", () => {
    made.remove();
    refocus(opener);
  });
  document.body.append(made);
  made.showModal();
}

/**
 * @param {string} name
 * @param {string} text
 */
export function download(name, text) {
  const url = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
