// Polls the broker and handles input. The URL's fragment holds the selection: #q=acme&page=2&attention=true

import { showOverview, showRows, showState } from "./fleet.js";
import { find, number, setText } from "./format.js";

const POLL_MS = 2000;
const TIMEOUT_MS = 10000;
const TYPING_MS = 120;

const search = /** @type {HTMLInputElement} */ (find("#search"));
const attention = /** @type {HTMLInputElement} */ (find("#attention"));

let paused = false;
/** Counts requests, so that a late response never replaces a newer one. */
let latestRequest = 0;
let shown = { page: 1, pages: 1 };
let typing = 0;

function selection() {
  const parameters = new URLSearchParams(location.hash.slice(1));
  return {
    q: (parameters.get("q") ?? "").slice(0, search.maxLength),
    page: parameters.get("page")?.match(/^\d{1,9}$/)?.[0] ?? "1",
    attention: String(parameters.get("attention") === "true"),
  };
}

/**
 * Puts the controls' state into the URL and loads that page.
 * @param {number} page
 */
function select(page) {
  const parameters = new URLSearchParams();
  if (search.value !== "") parameters.set("q", search.value);
  if (attention.checked) parameters.set("attention", "true");
  if (page > 1) parameters.set("page", String(page));
  history.replaceState(null, "", `#${parameters}`);
  load().catch(showError);
}

async function load() {
  const request = ++latestRequest;
  const selected = selection();
  const abort = new AbortController();
  setTimeout(() => abort.abort(), TIMEOUT_MS);
  const response = await fetch(`status/fleet?${new URLSearchParams(selected)}`, { signal: abort.signal });
  if (!response.ok) throw new Error(`status ${response.status}`);
  /** @type {import("./fleet.js").Fleet} */
  const fleet = await response.json();
  if (request !== latestRequest) return;
  shown = fleet;
  showOverview(fleet);
  showRows(fleet);
  find("#error").hidden = true;
  const range = `${number(fleet.start + 1)}–${number(fleet.start + fleet.rows.length)} of ${number(fleet.total)}`;
  const isFiltered = selected.q !== "" || selected.attention === "true";
  setText(find("#range"), fleet.total > 0 ? range : `No ${isFiltered ? "matching " : ""}clusters`);
  // Not `disabled`, which would take the keyboard focus away.
  find("#previous").setAttribute("aria-disabled", String(fleet.page === 1));
  find("#next").setAttribute("aria-disabled", String(fleet.page === fleet.pages));
}

/** @param {unknown} error */
function showError(error) {
  showState("unreachable");
  setText(find("#error"), `Cannot load data from the broker (${error}). The page shows the last data that it received.`);
  find("#error").hidden = false;
}

/** Sets the controls from the URL. */
function showSelection() {
  clearTimeout(typing);
  search.value = selection().q;
  attention.checked = selection().attention === "true";
}

async function poll() {
  if (!paused && !document.hidden) await load().catch(showError);
  setTimeout(poll, POLL_MS);
}

search.addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(() => select(1), TYPING_MS);
});
attention.addEventListener("change", () => select(1));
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
  load().catch(showError);
});
showSelection();
poll();
