// The tree of keys. A folder's entries are fetched when it opens, one page at a time.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { latestOnly, throttle } from "../tasks.js";
import { name, relative } from "../text.js";
import { failure, loading } from "../widgets/states.js";

// A slow server sends short pages. Below this many entries, the next one follows unasked.
const ENTRIES_MIN = 50;

export function keyRow(key, prefix, place) {
  const current = key === place.get().key && "true";
  const attributes = { class: "row key", href: place.href({ key }), "data-key": key };
  return h("a", { ...attributes, tabindex: "-1", "aria-current": current }, name(relative(key, prefix)));
}

export function moreRow(text, onclick) {
  return h("button", { type: "button", class: "row more", tabindex: "-1", onclick }, text);
}

// Remove a row's list item. If it has the focus, a neighbor gets it.
export function removeRow(item) {
  if (item.contains(document.activeElement)) {
    const neighbors = [item.nextElementSibling, item.previousElementSibling, item.parentElement.closest("li")];
    neighbors.map((each) => each?.querySelector(".row")).find(Boolean)?.focus();
  }
  item.remove();
}

// The entries directly under one prefix. Their names are shown without `base`.
export class Level {
  #items = new Map();
  #open = new Map();
  #footer = h("li");
  // One button for good: a click is lost if its target is replaced while it is pressed.
  #more = moreRow("Show more", () => this.#showMore());
  #next = null;
  // The number of entries that the user has asked for. A load that cancels another one
  // fetches them too.
  #wanted = 1;
  #isReplacing = false;
  #reloadSoon;
  #revealed = "";

  constructor(prefix, place, signal, base = prefix) {
    Object.assign(this, { prefix, place, signal, base, nextSignal: latestOnly(signal) });
    this.element = h("ul", { class: "level" }, this.#footer);
    this.#reloadSoon = throttle(() => this.#load(""), signal);
    fill(this.#footer, loading());
    this.#load("");
  }

  // Fetch this level and the open ones below it again.
  reload() {
    this.#load("");
    for (const { level } of this.#open.values()) level.reload();
  }

  // Open the folder that contains the selected key, once for each selection.
  select() {
    const { key = "" } = this.place.get();
    const folder = this.#entryFor(key);
    if (key === this.#revealed || !this.#items.has(folder)) return;
    this.#revealed = key;
    if (this.#open.has(folder)) this.#open.get(folder).level.select();
    else if (this.#items.get(folder).isFolder) this.#toggle(folder);
  }

  // Follow a report of live changes.
  apply(report) {
    const events = report.events.filter((event) => event.key.startsWith(this.prefix));
    const isStale = (event) => event.type === "delete" || !this.#items.has(this.#entryFor(event.key));
    if (report.hasGap || events.some(isStale)) this.#reloadSoon();
    for (const { level } of this.#open.values()) level.apply({ ...report, events });
  }

  #showMore() {
    this.#wanted = this.#items.size + 1;
    this.#load(this.#isReplacing ? "" : this.#next);
  }

  #entryFor(key) {
    const cut = key.indexOf("/", this.prefix.length || 1);
    return cut < 0 ? key : key.slice(0, cut + 1);
  }

  // Fetch entries from `start` on. An empty `start` replaces the level.
  async #load(start) {
    const signal = this.nextSignal();
    const wanted = start ? 1 : Math.max(this.#wanted, this.#items.size);
    this.#isReplacing = !start;
    const query = { prefix: this.prefix, within: this.base, revision: this.place.get().rev ?? "0" };
    let [entries, next] = [[], start];
    try {
      do {
        const page = await call("children", { ...query, start: next }, signal);
        [entries, next] = [[...entries, ...page.entries], page.next];
      } while (next !== null && entries.length < wanted);
    } catch (error) {
      if (signal.aborted) return;
      if (!start) this.#keepOnly([]);
      return fill(this.#footer, failure(error, () => this.#load(start)));
    }
    const hadFocus = this.#footer.contains(document.activeElement);
    const firstNew = entries.find((entry) => !this.#items.has(entry.key));
    if (!start) this.#keepOnly(entries);
    this.#insert(entries);
    [this.#next, this.#isReplacing] = [next, false];
    if (next === null) fill(this.#footer, !this.#items.size && h("p", { class: "muted none" }, "No keys"));
    else if (!this.#footer.contains(this.#more)) fill(this.#footer, this.#more);
    if (hadFocus) this.#items.get(firstNew?.key)?.element.firstChild.focus();
    this.select();
    if (next !== null && this.#items.size < ENTRIES_MIN) this.#load(next);
  }

  #keepOnly(entries) {
    const kept = new Set(entries.map((entry) => entry.key));
    for (const [key, { element }] of this.#items) {
      if (kept.has(key)) continue;
      if (this.#open.has(key)) this.#toggle(key);
      this.#items.delete(key);
      removeRow(element);
    }
  }

  // Add the missing entries in order. The others stay in place, and keep the focus.
  #insert(entries) {
    let following = this.#footer;
    for (const { key, folder } of entries.toReversed()) {
      if (!this.#items.has(key)) {
        const element = h("li", {}, folder ? this.#folderRow(key) : keyRow(key, this.base, this.place));
        this.#items.set(key, { element, isFolder: folder });
        following.before(element);
      }
      following = this.#items.get(key).element;
    }
  }

  #folderRow(key) {
    const attributes = { type: "button", class: "row folder", tabindex: "-1", "aria-expanded": "false" };
    const label = name(relative(key, this.base));
    const narrow = () => this.place.go({ prefix: key, q: "", key: "" });
    return [
      h("button", { ...attributes, onclick: () => this.#toggle(key) }, label),
      h("button", { type: "button", class: "narrow", tabindex: "-1", title: "Show only this prefix", "aria-label": `Show only ${key}`, onclick: narrow }, "Focus"),
    ];
  }

  #toggle(key) {
    const { element } = this.#items.get(key);
    const open = this.#open.get(key);
    element.firstChild.ariaExpanded = String(!open);
    if (open) {
      open.controller.abort();
      open.level.element.remove();
      this.#open.delete(key);
    } else {
      const controller = new AbortController();
      const level = new Level(key, this.place, AbortSignal.any([this.signal, controller.signal]));
      this.#open.set(key, { level, controller });
      element.append(level.element);
    }
  }
}
