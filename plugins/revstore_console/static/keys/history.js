// A key's versions, newest first. Each opens to show its difference from the one before.

import { call } from "../api.js";
import { h } from "../dom.js";
import { count, size } from "../format.js";
import { visible } from "../text.js";
import { button } from "../widgets/parts.js";
import { empty, show } from "../widgets/states.js";
import { kindOf } from "./changes.js";

const LINE_KINDS = { "+": "added", "-": "removed", "@": "muted" };

// Return a page of the history. It ends with a button that becomes the next page.
export async function history(key, place, signal, before = null) {
  const revision = before ?? place.get().rev ?? "0";
  const { versions, more, oldest } = await call("history", { key, revision }, signal);
  const compacted = oldest !== "1" && `Changes before revision ${count(oldest)} have been compacted.`;
  if (!versions.length && !before) return empty("No history", compacted || "This key has never existed.");
  // The last version of a page is the first of the next, where its predecessor is known.
  const shown = more ? versions.slice(0, -1) : versions;
  const rows = shown.map((each, index) => version(each, versions[index + 1], { place, oldest, signal }));
  if (!before) rows[0].open = true;
  const rest = h("div", { class: "older" });
  const older = () => show(rest, signal, () => history(key, place, signal, versions.at(-1).mod_revision));
  rest.append(more ? button("Show older versions", older) : h("p", { class: "muted" }, compacted));
  return h("div", { class: "history" }, rows, rest);
}

// Return the difference of a key between two revisions; "0" stands for no value.
async function difference(key, old, revision, signal) {
  const { lines, cut, same, sizes } = await call("change", { key, old, new: revision }, signal);
  const note = (text) => h("p", { class: "muted" }, text);
  if (same) return note(sizes[0] ? "The value is the same." : "The value is empty.");
  if (lines === null) return note(`Binary value: ${size(sizes[0])} before, ${size(sizes[1])} after.`);
  if (!lines.length) return note("Only the formatting differs.");
  const line = (text) => h("span", { class: LINE_KINDS[text[0]] }, visible(text), "\n");
  return [h("pre", { class: "value diff", tabindex: "0" }, lines.map(line)), cut && note("The difference is shortened.")];
}

function version(pair, previous, { place, oldest, signal }) {
  const isDeletion = pair.version === "0";
  const content = h("div");
  // The oldest version that is kept may have been written before the compaction.
  const readable = ({ mod_revision: revision }) => (BigInt(revision) < BigInt(oldest) ? oldest : revision);
  const isBaseKnown = Boolean(previous) || pair.version === "1";
  const load = async () => [
    isBaseKnown
      ? await difference(pair.key, previous ? readable(previous) : "0", readable(pair), signal)
      : h("p", { class: "muted" }, "The previous version has been compacted."),
    !isDeletion && h("a", { href: place.href({ rev: readable(pair), tab: "" }) }, "Show this version"),
  ];
  const summary = h(
    "summary",
    {},
    h("b", {}, `Revision ${count(pair.mod_revision)}`),
    kindOf(pair),
    !isDeletion && h("span", { class: "muted" }, `version ${count(pair.version)}, ${size(pair.size)}`),
  );
  return h("details", { ontoggle: () => content.firstChild || show(content, signal, load) }, summary, content);
}
