// The Keys page. Its address has `prefix`, `q` (a search), `in`, `key`, `tab`, `rev` and `new`.

import { WRITTEN } from "../actions/action.js";
import { showRecentActions } from "../actions/recent.js";
import { fill, h } from "../dom.js";
import { browser } from "../keys/browser.js";
import { differences, liveChanges } from "../keys/changes.js";
import { keyDetail, newKey } from "../keys/detail.js";
import { revisionSlider } from "../keys/slider.js";
import { go, href } from "../router.js";
import { latestOnly } from "../tasks.js";
import { button, heading } from "../widgets/parts.js";

export function keysPage(root, { params: initial, session, signal }) {
  let params = initial;
  // The parts read the address, and link to variations of it, through this.
  const place = {
    get: () => params,
    href: (changes) => href("keys", { ...params, new: "", ...changes }),
    go: (changes, options) => go("keys", { ...params, new: "", ...changes }, options),
  };
  const [nextDetail, nextLive] = [latestOnly(signal), latestOnly(signal)];
  const slider = revisionSlider(place, signal);
  const list = browser(place, session, signal);
  const side = h("div", { class: "side" });
  const create = () => place.go({ new: "1", rev: "" });
  const writes = session.allow_writes && [button("Undo an action", showRecentActions), button("New key", create, { class: "primary" })];
  const panes = h("div", { class: "panes" }, list.element, side);
  fill(root, heading("Keys", "", slider.element, writes), panes);
  let [live, detail] = [null, null];

  function onReport(report) {
    list.apply(report);
    slider.advance(report.events.at(-1)?.mod_revision);
    detail?.apply?.(report);
  }

  function update(next) {
    const differs = (...names) => !live || names.some((name) => params[name] !== next[name]);
    const isNewWatch = differs("prefix", "rev");
    const isNewDetail = differs("prefix", "rev", "key", "tab", "new") || detail?.isEditing();
    params = next;
    slider.update();
    list.update();
    if (isNewWatch) live = (params.rev ? differences : liveChanges)(place, nextLive(), onReport);
    if (!isNewDetail) return;
    const context = { place, session, signal: nextDetail(), onWrite: list.reload };
    if (params.new && session.allow_writes) detail = newKey(context);
    else detail = params.key ? keyDetail(context) : null;
    const hadFocus = side.contains(document.activeElement);
    fill(side, detail?.element ?? live);
    panes.classList.toggle("has-detail", Boolean(detail));
    if (hadFocus) side.querySelector(".tabs [aria-current]")?.focus();
    if (params.new) side.querySelector("input")?.focus();
  }

  // A watch does not report an action's writes while the page shows the past.
  document.addEventListener(WRITTEN, list.reload, { signal });
  update(initial);
  return update;
}
