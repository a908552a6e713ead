// Shows the page that the URL's fragment names: #/ACCOUNT, #/ACCOUNT/new, #/ACCOUNT/clusters/NAME, #/ACCOUNT/tokens or #/ACCOUNT/sessions.

import { sessionsPage, tokensPage } from "./access.js";
import { ApiError, call, isLoggedIn, pathOf, setToken } from "./api.js";
import { clusterPage } from "./cluster.js";
import { clustersPage } from "./clusters.js";
import { button, dialog, h, heading, messageOf, select } from "./dom.js";
import { finishLogin, loginPage } from "./login.js";
import { orderPage } from "./order.js";
import { find, setText } from "./text.js";

/** @typedef {import("./types").Page} Page */

const REFRESH_MILLISECONDS = 3000;

/** Counts the pages, so that a slow response for an earlier one is ignored. */
let visit = 0;

/** @param {unknown} error `null` for none. */
function showError(error) {
  setText(find("#error"), error === null ? "" : messageOf(error));
  find("#error").hidden = error === null;
}

async function logOut() {
  const forget = async () => {
    setToken(null);
    show();
  };
  const error = await call("DELETE", "/session").then(() => null, (it) => it);
  if (error === null || !isLoggedIn()) return forget();
  const advice = "Try again later. Or remove it from this browser now, and end it under Sessions when you next log in.";
  const body = [h("p", { class: "alert" }, `${messageOf(error)}.`), h("p", {}, `Your session is still valid. ${advice}`)];
  dialog("The logout failed", { body, action: "Remove it from this browser", submit: forget });
}

/**
 * @param {import("./types").Membership} [account]
 * @param {string} [kind] Of the current page.
 */
function showNavigation(account, kind) {
  const pages = [["", "Clusters"], ...(account?.role === "admin" ? [["tokens", "API tokens"]] : []), ["sessions", "Sessions"]];
  const current = pages.find((it) => it[0] === kind)?.[0] ?? "";
  const links = pages.map(([page = "", text]) => h("a", { href: `#${pathOf(account?.name ?? "", page)}`, ...(page === current && { "aria-current": "page" }) }, text));
  find("#navigation").replaceChildren(...(account ? links : []));
}

/**
 * @param {import("./types").Session} session
 * @param {string} current
 */
function showUser(session, current) {
  const accounts = select("account", session.accounts.map((it) => [it.name, it.name]), current);
  accounts.setAttribute("aria-label", "Account");
  accounts.addEventListener("change", () => (location.hash = pathOf(accounts.value)));
  find("#user").replaceChildren(session.accounts.length > 1 ? accounts : "", h("span", { class: "muted" }, session.user), button("Log out", logOut));
}

/**
 * @param {string} [notice] Why the user must log in.
 * @returns {Promise<Page>}
 */
async function choosePage(notice) {
  if (!isLoggedIn()) {
    find("#user").replaceChildren();
    showNavigation();
    return loginPage(show, notice);
  }
  /** @type {import("./types").Session} */
  const session = await call("GET", "/session");
  const [, wanted, kind, name] = location.hash.split("/").map(decodeURIComponent);
  const account = wanted ? session.accounts.find((it) => it.name === wanted) : session.accounts[0];
  showUser(session, account?.name ?? "");
  showNavigation(account, kind);
  if (account === undefined) throw new ApiError(404, `you have no account named ${wanted}`);
  if (kind === "tokens") return tokensPage(account);
  if (kind === "sessions") return sessionsPage();
  if (kind === "new") return orderPage(account);
  return kind === "clusters" && name ? clusterPage(account, name) : clustersPage(account);
}

/**
 * @param {unknown} error
 * @returns {Page}
 */
function errorPage(error) {
  // The session itself may have failed to load, as it does while the login provider is down.
  if (isLoggedIn() && !find("#user").hasChildNodes()) find("#user").append(button("Log out", logOut));
  const isMissing = error instanceof URIError || (error instanceof ApiError && error.status === 404);
  const title = isMissing ? "Not found" : "The page could not be loaded";
  const next = isMissing ? h("a", { class: "button", href: "#/" }, "Show your clusters") : button("Try again", () => show());
  return { title, content: [h("div", { class: "panel stack empty" }, heading(title), h("p", { class: "muted" }, messageOf(error)), next)] };
}

/** @param {string} [notice] */
async function show(notice) {
  const own = ++visit;
  const load = async () => {
    const page = await choosePage(notice);
    await page.refresh?.();
    return page;
  };
  const page = await load().catch(errorPage);
  if (own !== visit) return;
  display(page);
  while (page.refresh !== undefined) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MILLISECONDS));
    if (own !== visit) return;
    if (document.hidden) continue;
    const error = await page.refresh().then(() => null, (it) => it);
    if (own !== visit) return;
    if (error instanceof ApiError && error.status === 404) return display(errorPage(error));
    showError(error && `${messageOf(error)}. What you see may be out of date.`);
  }
}

/** @param {Page} page */
function display(page) {
  for (const open of document.querySelectorAll("dialog")) open.remove();
  showError(null);
  document.title = `${page.title} · Gatehouse`;
  find("#page").replaceChildren(...page.content);
  find("h1").focus({ preventScroll: true });
  scrollTo(0, 0);
}

addEventListener("hashchange", () => show());
// Another tab has logged in or out.
addEventListener("storage", () => show());
addEventListener("logout", () => show("Your session has ended. Log in again."));

if (location.pathname === "/callback") {
  finishLogin().then((page) => (page ? display(page) : show()), (error) => show(messageOf(error)));
} else {
  show();
}
