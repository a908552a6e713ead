// Polls the router and handles input. The URL's fragment holds the selection: #routes?q=acme&page=2&failing=true

import { find, number, setText } from "./format.js";
import { showOverview, showState } from "./overview.js";
import { TABLES, showRows } from "./tables.js";

/** @typedef {{total: number, start: number, page: number, pages: number, rows: unknown[]}} Page */

const POLL_MS = 2000;
const TIMEOUT_MS = 10000;
const TYPING_MS = 120;

const search = /** @type {HTMLInputElement} */ (find("#search"));
const failing = /** @type {HTMLInputElement} */ (find("#failing"));

let paused = false;
/** Counts table requests, so that a late response never replaces a newer one. */
let latestRequest = 0;
/** The router's clock minus the browser's, in seconds. */
let clockOffset = 0;
let shown = { page: 1, pages: 1 };
let typing = 0;

function selection() {
  const [name = "", query = ""] = location.hash.slice(1).split("?");
  const parameters = new URLSearchParams(query);
  return {
    name: TABLES.has(name) ? name : "routes",
    q: (parameters.get("q") ?? "").slice(0, search.maxLength),
    page: parameters.get("page")?.match(/^\d{1,9}$/)?.[0] ?? "1",
    failing: parameters.get("failing") === "true",
  };
}

/**
 * Puts the controls' state into the URL and loads that page.
 * @param {number} page
 */
function select(page) {
  const parameters = new URLSearchParams();
  if (search.value !== "") parameters.set("q", search.value);
  if (failing.checked) parameters.set("failing", "true");
  if (page > 1) parameters.set("page", String(page));
  history.replaceState(null, "", `#${selection().name}?${parameters}`);
  loadTable().catch(showError);
}

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
async function load(path) {
  const abort = new AbortController();
  setTimeout(() => abort.abort(), TIMEOUT_MS);
  const response = await fetch(`status/${path}`, { signal: abort.signal });
  if (!response.ok) throw new Error(`status ${response.status}`);
  return response.json();
}

async function loadOverview() {
  /** @type {import("./overview.js").Overview} */
  const overview = await load("overview");
  clockOffset = overview.now - Date.now() / 1000;
  showOverview(overview);
}

async function loadTable() {
  const request = ++latestRequest;
  const { name, q, page, failing } = selection();
  /** @type {Page} */
  const result = await load(`${name}?${new URLSearchParams({ q, page, failing: String(failing) })}`);
  const table = TABLES.get(name);
  if (request !== latestRequest || table === undefined) return;
  showRows(table, result.rows, Date.now() / 1000 + clockOffset);
  shown = result;
  const range = `${number(result.start + 1)}–${number(result.start + result.rows.length)} of ${number(result.total)}`;
  setText(find("#range"), result.total > 0 ? range : `No ${q !== "" || failing ? "matching " : ""}${name}`);
  // Not `disabled`, which would take the keyboard focus away.
  find("#previous").setAttribute("aria-disabled", String(result.page === 1));
  find("#next").setAttribute("aria-disabled", String(result.page === result.pages));
}

/** @param {unknown} error */
function showError(error) {
  showState("unreachable");
  setText(find("#error"), `Cannot load data from the router (${error}). The page shows the last data that it received.`);
  find("#error").hidden = false;
}

/** Sets the controls from the URL. */
function showSelection() {
  const selected = selection();
  clearTimeout(typing);
  search.value = selected.q;
  search.placeholder = TABLES.get(selected.name)?.hint ?? "";
  failing.checked = selected.failing;
  find("#table").setAttribute("aria-label", selected.name);
  for (const name of TABLES.keys()) find(`#tab-${name}`).setAttribute("aria-current", name === selected.name ? "page" : "false");
}

async function poll() {
  const started = performance.now();
  if (!paused && !document.hidden) {
    await Promise.all([loadOverview(), loadTable()]).then(() => (find("#error").hidden = true), showError);
  }
  // A router with very many routes is polled less often.
  setTimeout(poll, Math.min(Math.max(POLL_MS, 10 * (performance.now() - started)), TIMEOUT_MS));
}

search.addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(() => select(1), TYPING_MS);
});
failing.addEventListener("change", () => select(1));
find("#previous").addEventListener("click", () => select(Math.max(shown.page - 1, 1)));
find("#next").addEventListener("click", () => select(Math.min(shown.page + 1, shown.pages)));
find("#pause").addEventListener("click", () => {
  paused = !paused;
  setText(find("#pause"), paused ? "Resume" : "Pause");
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target === search || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  search.select();
  search.focus();
});
addEventListener("hashchange", () => {
  showSelection();
  loadTable().catch(showError);
});
showSelection();
poll();
