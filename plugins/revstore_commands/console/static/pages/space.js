// The Space page: a treemap of `ctl du`.

import { stream } from "../api.js";
import { fill, h } from "../dom.js";
import { count, percent, plural, size } from "../format.js";
import { go, href } from "../router.js";
import { latestOnly } from "../tasks.js";
import { name, relative, visible } from "../text.js";
import { breadcrumbs, button, card, choice, heading, keyLink, meter, table, tiles } from "../widgets/parts.js";
import { empty, loading, notice, show } from "../widgets/states.js";
import { treemap } from "../widgets/treemap.js";

const SCOPES = { all: "With history", live: "Live only" };

export function spacePage(root, { params, signal }) {
  // A measurement reads every key, so going back reuses it.
  const measured = new Map();
  const nextSignal = latestOnly(signal);

  function update({ prefix = "", live = "" }) {
    const current = nextSignal();
    const id = href("space", { prefix, live });
    const addressOf = (each) => href("space", { prefix: each, live });
    const content = h("div", { class: "stack" });
    const setScope = (scope) => go("space", { prefix, live: scope === "live" && "1" });
    const again = () => {
      measured.clear();
      update({ prefix, live });
    };
    const controls = [choice("Scope", SCOPES, live ? "live" : "all", setScope), button("Measure again", again)];
    fill(root, heading("Space", "Keys and their history, by prefix.", controls), breadcrumbs(prefix, addressOf), content);
    show(content, current, async () => {
      if (!measured.has(id)) measured.set(id, await measure({ prefix, history: !live }, content, current));
      return report(measured.get(id), Boolean(live), addressOf, current);
    });
  }

  update(params);
  return update;
}

async function measure(query, content, signal) {
  let usage = null;
  for await (const item of stream("usage", query, signal)) {
    if (item.progress) {
      fill(content, loading(`Measuring, ${item.progress.phase}: ${plural(item.progress.rows, "row")} so far`));
    } else usage = item;
  }
  return usage;
}

function report(usage, isLiveOnly, addressOf, signal) {
  const { root } = usage;
  const notes = usage.notes.map((text) => notice("info", "", h("p", {}, visible(text))));
  if (!total(root)) return [notes, empty("Nothing is stored here", "No key has this prefix.")];
  const linkOf = (node) => (node.is_key ? href("keys", { key: node.prefix }) : addressOf(node.prefix));
  const map = treemap(itemsOf(root, linkOf), "Space by prefix", signal);
  const legend = h("span", { class: "shades" }, h("span", {}, "live"), h("span", {}, "history"));
  const history = (value) => (isLiveOnly ? "\u2013" : value);
  return [
    notes,
    tiles(
      ["Keys", count(root.keys), `at revision ${count(usage.revision)}`],
      ["Live", size(root.live), "keys and current values"],
      ["History", history(size(root.history)), isLiveOnly ? "not measured" : "until it is compacted"],
      ["Old versions", history(count(root.versions)), `since revision ${count(usage.oldest)}`],
    ),
    card("Map", !isLiveOnly && legend, map),
    h("div", { class: "grid" }, !isLiveOnly && mostRewritten(usage.most_rewritten), largest(usage.largest)),
    card("Contents", "largest first", contents(root, linkOf)),
  ];
}

function itemsOf(parent, linkOf) {
  const item = (node) => ({
    weight: total(node),
    label: labelOf(node, parent),
    detail: size(total(node)),
    title:
      `${node === parent.rest ? labelOf(node, parent) : node.prefix}\n${plural(node.keys, "key")}, ` +
      `${size(node.live)} live, ${size(node.history)} of history`,
    href: node !== parent.rest && linkOf(node),
    shaded: node.history / total(node),
    children: itemsOf(node, linkOf),
  });
  return entriesOf(parent).map(item).sort((a, b) => b.weight - a.weight);
}

function contents(root, linkOf) {
  const label = (node) =>
    node === root.rest ? labelOf(node, root) : h("a", { href: linkOf(node) }, name(labelOf(node, root)));
  const share = (node) => [
    percent(total(node) / total(root)),
    meter([node.live / total(root), "live"], [node.history / total(root), "history"]),
  ];
  const columns = [
    ["Name", label, "wide"],
    ["Share", share, "share"],
    ["Keys", (node) => count(node.keys), "number"],
    ["Live", (node) => size(node.live), "number"],
    ["History", (node) => size(node.history), "number"],
    ["Old versions", (node) => count(node.versions), "number"],
  ];
  return table(columns, entriesOf(root));
}

function mostRewritten(nodes) {
  const columns = [
    ["Key", (node) => keyLink(node.prefix, { tab: "history" }), "wide"],
    ["Old versions", (node) => count(node.versions), "number"],
    ["History", (node) => size(node.history), "number"],
  ];
  const none = empty("None", "No key has old versions.");
  return card("Most rewritten keys", "", nodes.length ? table(columns, nodes.slice(0, 5)) : none);
}

function largest(nodes) {
  const columns = [
    ["Key", (node) => keyLink(node.prefix), "wide"],
    ["Live", (node) => size(node.live), "number"],
    ["Total", (node) => size(total(node)), "number"],
  ];
  return nodes.length > 0 && card("Largest keys", "", table(columns, nodes.slice(0, 5)));
}

function entriesOf(node) {
  return node.rest ? [...node.children, node.rest] : node.children;
}

function labelOf(node, parent) {
  return node === parent.rest ? `${count(node.entries)} more` : relative(node.prefix, parent.prefix);
}

function total(node) {
  return node.live + node.history;
}
