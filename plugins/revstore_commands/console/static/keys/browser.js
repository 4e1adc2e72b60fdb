// The left pane of the Keys page: the search field, and the tree or the search results.

import { folderButtons } from "../actions/buttons.js";
import { fill, h } from "../dom.js";
import { refresh } from "../refresh.js";
import { debounce, latestOnly } from "../tasks.js";
import { breadcrumbs, choice } from "../widgets/parts.js";
import { arrowKeys } from "./arrows.js";
import { searchResults } from "./search.js";
import { Level } from "./tree.js";
import { valueResults } from "./value_search.js";

const TYPING_MS = 300;
const SCOPES = { names: "Names", values: "Values" };

export function browser(place, session, signal) {
  const nextSignal = latestOnly(signal);
  const search = () => place.go({ q: input.value }, { replace: Boolean(place.get().q) });
  const input = h("input", {
    type: "search",
    spellcheck: "false",
    autocapitalize: "off",
    oninput: debounce(search, TYPING_MS, signal),
  });
  const [scope, path, tools] = [h("div"), h("div"), h("div", { class: "controls folder-actions" })];
  const setScope = (chosen) => place.go({ in: chosen === "values" && chosen, q: input.value });
  const rows = h("div", { class: "rows" });
  const element = h("section", { class: "card browser", "aria-label": "Keys" }, h("div", { class: "search" }, input, scope), path, tools, rows);
  arrowKeys(rows, signal);
  document.addEventListener("keydown", focusOnSlash, { signal });
  let [tree, results, shown] = [null, null, {}];

  function focusOnSlash(event) {
    if (event.key !== "/" || event.target.matches("input, textarea, dialog, dialog *")) return;
    event.preventDefault();
    input.select();
  }

  function list(prefix, q, within) {
    const current = nextSignal();
    const title = (text) => h("h2", { class: "group" }, text);
    const again = () => list(prefix, q, within);
    if (q && within === "values") {
      [tree, results] = [null, valueResults(place, current, again)];
      return fill(rows, results.element);
    }
    tree = new Level(q && !q.startsWith(prefix) ? prefix + q : q || prefix, place, current, prefix);
    results = q ? searchResults(place, current, again) : null;
    if (!q) fill(rows, tree.element);
    else fill(rows, title("Starts with"), tree.element, title("Contains"), results.element);
  }

  function reload() {
    tree?.reload();
    if (!shown.rev) results?.apply({ events: [], hasGap: true });
  }

  function apply(report) {
    tree?.apply(report);
    results?.apply(report);
  }

  function update() {
    const { prefix = "", q = "", rev = "" } = place.get();
    const within = place.get().in === "values" ? "values" : "names";
    // The field may have text that is not in the address yet.
    if (q !== shown.q && document.activeElement !== input) input.value = q;
    input.ariaLabel = within === "values" ? "Search values" : "Search key names";
    input.placeholder = `${input.ariaLabel}  ( / )`;
    if (within !== shown.within) refresh(scope, choice("Search in", SCOPES, within, setScope));
    refresh(path, breadcrumbs(prefix, (each) => place.href({ prefix: each, q: "", key: "" })));
    if (session.allow_writes && (prefix !== shown.prefix || rev !== shown.rev)) fill(tools, folderButtons(place));
    // After "Focus", the next Tab leads to the folder's actions.
    if (prefix !== shown.prefix && rows.contains(document.activeElement)) path.querySelector("[aria-current]")?.focus();
    if (prefix !== shown.prefix || q !== shown.q || (q && (rev !== shown.rev || within !== shown.within))) {
      list(prefix, q, within);
    } else if (rev !== shown.rev) tree.reload();
    shown = { prefix, q, rev, within };
    tree?.select();
    for (const link of rows.querySelectorAll("a[data-key]")) {
      link.href = place.href({ key: link.dataset.key });
      link.ariaCurrent = link.dataset.key === place.get().key ? "true" : null;
    }
  }

  return { element, update, reload, apply };
}
