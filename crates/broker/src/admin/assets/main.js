// Loads the fleet. The URL's fragment holds the selection: #q=acme&page=2&attention=true

import { loadPage, start } from "./controls.js";
import { showOverview, showRows, showState } from "./fleet.js";
import { find } from "./text.js";

function loadFleet() {
  return loadPage("fleet", "clusters", (fleet) => {
    showOverview(fleet);
    showRows(fleet);
    find("#error").hidden = true;
  });
}

start({ server: "broker", prefix: () => "", loadTable: loadFleet, loadAll: loadFleet, showState });
