// Small building blocks that the pages share.

import { h } from "../dom.js";
import { href } from "../router.js";
import { folders, name, relative } from "../text.js";

export function heading(title, subtitle, ...controls) {
  return h(
    "div",
    { class: "heading" },
    h("div", {}, h("h1", {}, title), h("p", { class: "muted" }, subtitle)),
    h("div", { class: "controls" }, controls),
  );
}

export function card(title, aside, ...content) {
  const header = h("header", {}, h("h2", {}, title), h("span", { class: "muted" }, aside));
  return h("section", { class: "card", "aria-label": title }, header, content);
}

export function badge(text, tone = "") {
  return h("span", { class: `badge ${tone}` }, text);
}

export function button(text, onclick, attributes = {}) {
  return h("button", { type: "button", onclick, ...attributes }, text);
}

// Each tile is [label, value, detail].
export function tiles(...items) {
  const tile = ([label, value, detail]) =>
    h("div", {}, h("dt", {}, label), h("dd", {}, value, h("small", {}, detail)));
  return h("dl", { class: "tiles" }, items.map(tile));
}

// A bar whose parts are [fraction, class].
export function meter(...parts) {
  const part = ([fraction, tone]) =>
    fraction > 0 &&
    h("span", { class: tone, style: { width: `${Math.min(100, 100 * fraction)}%` } });
  return h("span", { class: "meter", "aria-hidden": "true" }, parts.map(part));
}

// Each column is [title, function of a row, class]. A table that is refreshed needs `idOf(row)`,
// which tells its rows apart. Their order then stays while one is in use, unless it `isLog`.
export function table(columns, rows, idOf = null, { isLog = false } = {}) {
  const title = ([text, , kind]) => h("th", { scope: "col", class: kind }, text);
  const cells = (row) =>
    columns.map(([text, cell, kind]) => h("td", { class: kind, "data-label": text }, cell(row)));
  const head = h("thead", {}, h("tr", {}, columns.map(title)));
  const line = (row) => h("tr", { "data-id": idOf && JSON.stringify(idOf(row)) }, cells(row));
  const body = h("tbody", { class: idOf && !isLog && "ranked" }, rows.map(line));
  // With other columns, it is another table.
  return h("div", { class: "scroll" }, h("table", { "data-id": head.textContent }, head, body));
}

// A row of exclusive buttons; `choices` maps each value to its label.
export function choice(label, choices, selected, onSelect) {
  const group = h("div", { class: "choice", role: "group", "aria-label": label });
  for (const [value, text] of Object.entries(choices)) {
    const select = ({ currentTarget }) => {
      for (const each of currentTarget.parentElement.children) each.ariaPressed = each === currentTarget;
      onSelect(value);
    };
    group.append(button(text, select, { "aria-pressed": String(value === selected) }));
  }
  return group;
}

export function keyLink(key, params = {}) {
  return h("a", { href: href("keys", { key, ...params }) }, name(key));
}

// Links to the whole store and to each folder of a prefix.
export function breadcrumbs(prefix, addressOf) {
  const steps = [...new Set(["", ...folders(prefix), prefix])];
  const step = (each, index) =>
    h(
      "a",
      { href: addressOf(each), "aria-current": each === prefix && "location" },
      index ? name(relative(each, steps[index - 1])) : "All keys",
    );
  return h("nav", { class: "breadcrumbs", "aria-label": "Prefix" }, steps.map(step));
}
