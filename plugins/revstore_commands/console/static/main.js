// Starts the console, and shows the page that the address names.

import { watchInterrupted } from "./actions/interrupted.js";
import { call, takeToken } from "./api.js";
import { fill, h } from "./dom.js";
import { keepFocus } from "./focus.js";
import { clusterPage } from "./pages/cluster.js";
import { keysPage } from "./pages/keys.js";
import { leasesPage } from "./pages/leases.js";
import { loadPage } from "./pages/load.js";
import { spacePage } from "./pages/space.js";
import { currentRoute, go, mayLeave } from "./router.js";
import { latestOnly } from "./tasks.js";
import { visible } from "./text.js";
import { startTheme } from "./theme.js";
import { badge } from "./widgets/parts.js";
import { empty, failure } from "./widgets/states.js";

// A page is a function (root, {params, signal, session}). It may return a function that
// takes new parameters; otherwise it is rebuilt when they change.
const PAGES = {
  cluster: ["Cluster", clusterPage],
  keys: ["Keys", keysPage],
  leases: ["Leases", leasesPage],
  space: ["Space", spacePage],
  load: ["Load", loadPage],
};

// These would describe the temporary server of a file's copy.
const LIVE_PAGES = ["cluster", "load"];

const main = document.getElementById("page");
const nextSession = latestOnly(new AbortController().signal);
let session = null;
let shown = null;

async function route() {
  if (takeToken()) session = null;
  if (shown && !mayLeave()) return history.replaceState(null, "", shown.hash);
  const { page, params } = currentRoute();
  if (session && shown?.page === page && shown.update) {
    shown.hash = location.hash;
    return shown.update(params);
  }
  shown?.controller.abort();
  const controller = new AbortController();
  const isFirst = !shown;
  shown = { page, controller, hash: location.hash };
  markNavigation(page);
  try {
    session ??= showSession(await call("session", {}, controller.signal));
  } catch (error) {
    if (!controller.signal.aborted) fill(main, failure(error, route));
    return;
  }
  if (session.source && LIVE_PAGES.includes(page)) return go("keys", {}, { replace: true });
  if (!Object.hasOwn(PAGES, page)) {
    return fill(main, empty("No such page", "Choose one from the menu."));
  }
  const root = h("div", { class: `page page-${page}` });
  fill(main, root);
  document.title = `${PAGES[page][0]} - revstore`;
  shown.update = PAGES[page][1](root, { params, session, signal: controller.signal });
  if (!isFirst) main.focus({ preventScroll: true });
}

function markNavigation(page) {
  for (const link of document.querySelectorAll(".top nav a")) {
    link.ariaCurrent = link.hash === `#/${page}` ? "page" : null;
  }
}

function showSession(found) {
  const [first, ...others] = found.source ? [`Copy of ${found.source}`] : found.endpoints;
  for (const page of LIVE_PAGES) document.querySelector(`.top nav a[href="#/${page}"]`).hidden = Boolean(found.source);
  fill(
    document.getElementById("session"),
    h(
      "span",
      { class: "endpoint", title: found.endpoints.join("\n") },
      found.user && [visible(found.user), " at "],
      first,
      others.length > 0 && ` +${others.length}`,
    ),
    found.allow_writes ? badge("Writes allowed", "warn") : badge("Read-only"),
  );
  const signal = nextSession();
  if (found.allow_writes) watchInterrupted(document.getElementById("interrupted"), signal);
  return found;
}

startTheme(document.getElementById("theme"));
keepFocus();
addEventListener("hashchange", route);
// Another tab has received the token of a restarted console.
addEventListener("storage", (event) => {
  if (event.key === "token" && !session) route();
});
route();
