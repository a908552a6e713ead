// Polling, and a table's search field, filter and pager. The URL's fragment holds their state.

import { find, number, setText } from "./text.js";

/** @typedef {{total: number, start: number, page: number, pages: number, rows: unknown[]}} Page */

/**
 * @typedef {object} View
 * @property {string} server Its name in an error message.
 * @property {() => string} prefix What precedes the parameters in the fragment.
 * @property {() => Promise<unknown>} loadTable Called when the selection changes.
 * @property {() => Promise<unknown>} loadAll Called for each poll.
 * @property {(state: "unreachable") => void} showState
 */

const POLL_MS = 2000;
const TIMEOUT_MS = 10000;
const TYPING_MS = 120;

export const search = /** @type {HTMLInputElement} */ (find("#search"));
/** Its ID is the name of its parameter. */
const filter = /** @type {HTMLInputElement} */ (find(".toolbar [type=checkbox]"));

/** Counts table requests, so that a late response never replaces a newer one. */
let latestRequest = 0;
let shown = { page: 1, pages: 1 };

function selection() {
  const parameters = new URLSearchParams(location.hash.replace(/^#(\w*\?)?/, ""));
  return {
    q: (parameters.get("q") ?? "").slice(0, search.maxLength),
    page: parameters.get("page")?.match(/^\d{1,9}$/)?.[0] ?? "1",
    isFiltered: parameters.get(filter.id) === "true",
  };
}

/**
 * @param {string} path
 * @returns {Promise<any>}
 */
export async function load(path) {
  const abort = new AbortController();
  setTimeout(() => abort.abort(), TIMEOUT_MS);
  const response = await fetch(`status/${path}`, { signal: abort.signal });
  if (!response.ok) throw new Error(`status ${response.status}`);
  return response.json();
}

/**
 * Loads the selected page of a table, and updates the pager.
 * @param {string} path
 * @param {string} noun What the rows are.
 * @param {(page: any) => void} show
 */
export async function loadPage(path, noun, show) {
  const request = ++latestRequest;
  const { q, page, isFiltered } = selection();
  /** @type {Page} */
  const result = await load(`${path}?${new URLSearchParams({ q, page, [filter.id]: String(isFiltered) })}`);
  if (request !== latestRequest) return;
  show(result);
  shown = result;
  const range = `${number(result.start + 1)}–${number(result.start + result.rows.length)} of ${number(result.total)}`;
  setText(find("#range"), result.total > 0 ? range : `No ${q !== "" || isFiltered ? "matching " : ""}${noun}`);
  // Not `disabled`, which would take the keyboard focus away.
  find("#previous").setAttribute("aria-disabled", String(result.page === 1));
  find("#next").setAttribute("aria-disabled", String(result.page === result.pages));
}

/**
 * Connects the controls, and starts polling.
 * @param {View} view
 */
export function start(view) {
  let paused = false;
  let typing = 0;

  /** @param {unknown} error */
  function showError(error) {
    view.showState("unreachable");
    setText(find("#error"), `Cannot load data from the ${view.server} (${error}). The page shows the last data that it received.`);
    find("#error").hidden = false;
  }

  /**
   * Puts the controls' state into the URL and loads that page.
   * @param {number} page
   */
  function select(page) {
    const parameters = new URLSearchParams();
    if (search.value !== "") parameters.set("q", search.value);
    if (filter.checked) parameters.set(filter.id, "true");
    if (page > 1) parameters.set("page", String(page));
    history.replaceState(null, "", `#${view.prefix()}${parameters}`);
    view.loadTable().catch(showError);
  }

  /** Sets the controls from the URL. */
  function showSelection() {
    clearTimeout(typing);
    search.value = selection().q;
    filter.checked = selection().isFiltered;
  }

  async function poll() {
    const started = performance.now();
    if (!paused && !document.hidden) await view.loadAll().then(() => (find("#error").hidden = true), showError);
    // A slow server is polled less often.
    setTimeout(poll, Math.min(Math.max(POLL_MS, 10 * (performance.now() - started)), TIMEOUT_MS));
  }

  search.addEventListener("input", () => {
    clearTimeout(typing);
    typing = setTimeout(() => select(1), TYPING_MS);
  });
  filter.addEventListener("change", () => select(1));
  find("#previous").addEventListener("click", () => select(Math.max(shown.page - 1, 1)));
  find("#next").addEventListener("click", () => select(Math.min(shown.page + 1, shown.pages)));
  find("#pause").addEventListener("click", () => {
    paused = !paused;
    setText(find("#pause"), paused ? "Refresh" : "Stop refreshing");
  });
  addEventListener("keydown", (event) => {
    if (event.key !== "/" || event.target === search || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    search.select();
    search.focus();
  });
  addEventListener("hashchange", () => {
    showSelection();
    view.loadTable().catch(showError);
  });
  showSelection();
  poll();
}
