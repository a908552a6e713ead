// The pages with an account's API tokens, and with the user's sessions.

import { call, pathOf } from "./api.js";
import { badge, button, command, copyable, dialog, field, h, heading, input, moment, render, select } from "./dom.js";
import { NAME, NAME_HINT } from "./order.js";
import { tableOr } from "./sections.js";

/** @typedef {import("./types").Page} Page */

/**
 * @param {string} title
 * @param {string} description
 * @param {HTMLElement} [action]
 */
function top(title, description, action) {
  return h("div", { class: "row spread" }, h("div", {}, heading(title), h("p", { class: "muted" }, description)), action);
}

/**
 * @param {string} path Of the account's tokens.
 * @param {() => Promise<void>} refresh
 */
function createToken(path, refresh) {
  const name = input({ name: "name", ...NAME });
  const role = select("role", [["viewer", "Viewer: can look, also with kubectl"], ["admin", "Administrator: can create, change and delete clusters"], ["member", "Member: has only the rights that a cluster grants it"]]);
  const clusters = input({ name: "clusters" });
  const expires = select("expires", [["7d", "7 days"], ["30d", "30 days"], ["90d", "90 days"], ["365d", "A year"]], "90d");
  const submit = async () => {
    const names = clusters.value.split(/[\s,]+/).filter(Boolean);
    const { token } = await call("POST", path + pathOf(name.value), { role: role.value, expires: expires.value, clusters: names.length > 0 ? names : undefined });
    // The first dialog has closed by then, and the token is shown even if the list cannot be read.
    setTimeout(() => showSecret(name.value, token));
    refresh().catch(() => null);
  };
  const body = [field("Name", name, NAME_HINT), field("Role", role), field("Clusters", clusters, "Names, or prefixes such as pr-*, separated by commas. Empty for all"), field("Lifetime", expires)];
  dialog("Create an API token", { body, action: "Create", submit });
}

/**
 * @param {string} name
 * @param {string} token
 */
function showSecret(name, token) {
  const body = [
    h("p", { class: "alert warn" }, "Store it now as a secret of your pipeline. It is not shown again."),
    h("p", { id: "secret" }, copyable(token)),
    h("p", {}, "The pipeline logs in with:"),
    command(`echo "$GATEHOUSE_TOKEN" | gatehouse login ${location.host} --token-stdin`),
  ];
  dialog(`The API token ${name}`, { body, action: "Done", isFinal: true, submit: async () => {} });
}

/**
 * @param {import("./types").Membership} account
 * @returns {Page}
 */
export function tokensPage(account) {
  const path = pathOf("accounts", account.name, "tokens");
  const list = h("div", { class: "panel list" });
  /** @param {import("./types").ApiToken} token */
  const revoke = ({ name, credentials = [] }) => {
    const boxes = credentials.map((it) => h("input", { type: "checkbox", name: "keep", value: it }));
    const submit = () => {
      const keep = boxes.filter((it) => it.checked).map((it) => it.value).join(",");
      return call("DELETE", `${path}${pathOf(name)}?${new URLSearchParams({ keep })}`).then(refresh);
    };
    const effect = h("p", {}, "Whatever uses this token will lose access.", boxes.length > 0 && " The credentials that it has created are revoked too, unless you keep them.");
    const body = [effect, ...boxes.map((it) => h("label", { class: "row" }, it, `Keep ${it.value}`))];
    dialog(`Revoke ${name}`, { body, action: "Revoke", isDestructive: true, submit });
  };
  /** @param {import("./types").ApiToken} it */
  const row = (it) => [
    it.name,
    it.role,
    it.clusters?.join(", ") ?? "All",
    it.expired ? badge("expired") : moment(it.expires),
    it.last_used === null ? "Never" : moment(it.last_used),
    it.created_by,
    h("div", { class: "row" }, button("Revoke", () => revoke(it), { of: it.name })),
  ];
  const refresh = async () => {
    const { tokens } = await call("GET", path);
    render(list, tokens, () => [tableOr(["Name", "Role", "Clusters", "Expires", "Last used", "Created by", "Actions"], tokens.map(row), "No API tokens yet.")]);
  };
  const create = button("Create token", () => createToken(path, refresh), { class: "primary" });
  return { title: "API tokens", content: [top("API tokens", `With a token, a pipeline acts in the account ${account.name} without a password.`, create), list], refresh };
}

/** @returns {Page} */
export function sessionsPage() {
  const list = h("div", { class: "panel list" });
  /** @param {string} id */
  const end = (id) => {
    const submit = () => call("DELETE", pathOf("sessions", id)).then(refresh);
    dialog("End the session", { body: [h("p", {}, "That browser or machine must log in again. Its kubectl works for up to ten more minutes.")], action: "End", isDestructive: true, submit });
  };
  /** @param {import("./types").ListedSession} it */
  const row = (it) => [it.user_agent ?? "Unknown", it.address, it.started && moment(it.started), moment(it.expires), h("div", { class: "row" }, it.current ? "This session" : button("End", () => end(it.id), { of: `session ${it.id}` }))];
  const refresh = async () => {
    const { sessions } = await call("GET", "/sessions");
    render(list, sessions, () => [tableOr(["Client", "Address", "Started", "Expires", "Actions"], sessions.map(row), "No sessions.")]);
  };
  return { title: "Sessions", content: [top("Sessions", "The browsers and machines on which you are logged in."), list], refresh };
}
