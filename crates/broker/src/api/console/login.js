// The login page, and the return from the OIDC provider.

import { call, setToken } from "./api.js";
import { button, copyable, field, form, h, heading, input } from "./dom.js";

/** @typedef {import("./types").Page} Page */

/** The login that this tab has started. */
const PENDING = "login";

/** @param {Uint8Array} bytes */
function base64url(bytes) {
  return btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

function random() {
  return base64url(crypto.getRandomValues(new Uint8Array(32)));
}

async function startOidc() {
  const [state, verifier] = [random(), random()];
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier));
  const { url } = await call("POST", "/login/oidc", { state, code_challenge: base64url(new Uint8Array(digest)) });
  sessionStorage.setItem(PENDING, JSON.stringify({ state, verifier, hash: location.hash }));
  location.assign(url);
}

/**
 * @param {() => void} done
 * @param {string} [notice]
 * @returns {Promise<Page>}
 */
export async function loginPage(done, notice) {
  const { oidc } = await call("GET", "/login");
  const account = input({ name: "account", autocomplete: "username", required: "" });
  const password = input({ name: "password", type: "password", autocomplete: "current-password", required: "" });
  const submit = async () => {
    setToken((await call("POST", "/login/password", { account: account.value.trim(), password: password.value.trim() })).token);
    done();
  };
  const byPassword = form({ body: [field("Account", account), field("Password", password)], action: "Log in", submit });
  const ways = oidc
    ? [form({ body: [], action: "Log in with single sign-on", submit: startOidc }), h("details", {}, h("summary", {}, "Use an account's password"), byPassword)]
    : [byPassword];
  const content = h("div", { class: "panel padded stack narrow login" }, heading("Log in"), notice && h("p", { class: "alert", role: "alert" }, notice), ...ways);
  return { title: "Log in", content: [content] };
}

/**
 * Handles /callback.
 * @returns {Promise<Page | null>} `null` once this browser is logged in.
 */
export async function finishLogin() {
  const query = new URLSearchParams(location.search);
  const [state, code] = [query.get("state") ?? "", query.get("code")];
  const pending = JSON.parse(sessionStorage.getItem(PENDING) ?? "null");
  sessionStorage.removeItem(PENDING);
  history.replaceState(null, "", `/${pending?.hash ?? ""}`);
  const port = /^cli\.(\d{1,5})\./.exec(state)?.[1];
  if (port !== undefined && Number(port) !== 0) return terminalPage(port, query);
  if (port !== undefined && code !== null) return codePage(code);
  // Anyone can link here, with a code of their own or with any text.
  if (pending?.state !== state) throw new Error("this login was not started in this tab: log in again");
  if (code === null) throw new Error(`the provider refused the login: ${query.get("error_description") ?? query.get("error")}`);
  setToken((await call("POST", "/login/code", { code, code_verifier: pending.verifier })).token);
  return null;
}

/**
 * Anyone can start a login that names a local port, and behind that port may be a `kubectl port-forward` to their pod.
 * @param {string} port
 * @param {URLSearchParams} query
 * @returns {Page}
 */
function terminalPage(port, query) {
  const question = h("p", {}, `Have you just run gatehouse login on this machine? It is waiting on port ${port}, and will be logged in as you.`);
  const warning = h("p", { class: "alert warn" }, "If you came here through a link from somebody else, close this tab.");
  const proceed = button("Log in the terminal", () => location.replace(`http://127.0.0.1:${port}/?${query}`), { class: "primary" });
  return { title: "Log in the terminal", content: [h("div", { class: "panel padded stack narrow" }, heading("Log in the terminal"), question, warning, proceed)] };
}

/**
 * @param {string} code
 * @returns {Page}
 */
function codePage(code) {
  const warning = h("p", { class: "alert warn" }, "Paste it only into a gatehouse login that you started yourself. Whoever gets it is logged in as you.");
  return { title: "Your login code", content: [h("div", { class: "panel padded stack narrow" }, heading("Your login code"), h("div", { class: "command" }, copyable(code, h("pre", {}, code))), warning)] };
}
