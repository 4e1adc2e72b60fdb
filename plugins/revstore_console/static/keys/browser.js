// The left pane of the Keys page: the search field, and the tree or the search results.

import { fill, h, refresh } from "../dom.js";
import { debounce, latestOnly } from "../tasks.js";
import { breadcrumbs } from "../widgets/parts.js";
import { arrowKeys } from "./arrows.js";
import { searchResults } from "./search.js";
import { Level } from "./tree.js";

const TYPING_MS = 300;

export function browser(place, signal) {
  const nextSignal = latestOnly(signal);
  const search = () => place.go({ q: input.value }, { replace: Boolean(place.get().q) });
  const input = h("input", {
    type: "search",
    placeholder: "Search key names  ( / )",
    "aria-label": "Search key names",
    spellcheck: "false",
    autocapitalize: "off",
    oninput: debounce(search, TYPING_MS, signal),
  });
  const path = h("div");
  const rows = h("div", { class: "rows" });
  const element = h("section", { class: "card browser", "aria-label": "Keys" }, input, path, rows);
  arrowKeys(rows, signal);
  document.addEventListener("keydown", focusOnSlash, { signal });
  let [tree, shown] = [null, {}];

  function focusOnSlash(event) {
    if (event.key !== "/" || event.target.matches("input, textarea")) return;
    event.preventDefault();
    input.select();
  }

  function update() {
    const { prefix = "", q = "", rev = "" } = place.get();
    if (document.activeElement !== input) input.value = q;
    refresh(path, breadcrumbs(prefix, (each) => place.href({ prefix: each, q: "", key: "" })));
    if (prefix !== shown.prefix || q !== shown.q || (q && rev !== shown.rev)) {
      const current = nextSignal();
      tree = new Level(q && !q.startsWith(prefix) ? prefix + q : q || prefix, place, current, prefix);
      const title = (text) => h("h2", { class: "group" }, text);
      if (!q) fill(rows, tree.element);
      else fill(rows, title("Starts with"), tree.element, title("Contains"), searchResults(place, current));
    } else if (rev !== shown.rev) tree.reload();
    shown = { prefix, q, rev };
    tree.select();
    for (const link of rows.querySelectorAll("a[data-key]")) {
      link.href = place.href({ key: link.dataset.key });
      link.ariaCurrent = link.dataset.key === place.get().key ? "true" : null;
    }
  }

  return { element, update, reload: () => tree.reload(), apply: (report) => tree.apply(report) };
}
