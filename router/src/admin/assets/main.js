// Loads the router's overview and tables. The URL's fragment holds the selection: #routes?q=acme&page=2&failing=true

import { load, loadPage, search, start } from "./controls.js";
import { showOverview, showState } from "./overview.js";
import { TABLES, showRows } from "./tables.js";
import { find } from "./text.js";

/** The router's clock minus the browser's, in seconds. */
let clockOffset = 0;

function selectedTab() {
  const [name = ""] = location.hash.slice(1).split("?");
  return TABLES.has(name) ? name : "routes";
}

async function loadOverview() {
  /** @type {import("./overview.js").Overview} */
  const overview = await load("overview");
  clockOffset = overview.now - Date.now() / 1000;
  showOverview(overview);
}

async function loadTable() {
  const name = selectedTab();
  const table = TABLES.get(name);
  if (table === undefined) return;
  search.placeholder = table.hint;
  find("#table").setAttribute("aria-label", name);
  for (const tab of TABLES.keys()) find(`#tab-${tab}`).setAttribute("aria-current", tab === name ? "page" : "false");
  await loadPage(name, name, (page) => showRows(table, page.rows, Date.now() / 1000 + clockOffset));
}

start({
  server: "router",
  prefix: () => `${selectedTab()}?`,
  loadTable,
  loadAll: () => Promise.all([loadOverview(), loadTable()]),
  showState,
});
