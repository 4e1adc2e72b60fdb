// A key's versions, newest first. Each opens to show its difference from the one before.

import { restoreButton } from "../actions/buttons.js";
import { call } from "../api.js";
import { h } from "../dom.js";
import { count, size } from "../format.js";
import { button } from "../widgets/parts.js";
import { empty, show } from "../widgets/states.js";
import { kindOf } from "./changes.js";
import { difference } from "./difference.js";

// Return a page of the history. It ends with a button that becomes the next page.
// `context.onNewest(revision)` gets the revision of the first page's newest version.
export async function history(key, context, before = null) {
  const { place, signal } = context;
  const revision = before ?? place.get().rev ?? "0";
  const { versions, more, oldest } = await call("history", { key, revision }, signal);
  const compacted = oldest !== "1" && `Changes before revision ${count(oldest)} have been compacted.`;
  if (!versions.length && !before) return empty("No history", compacted || "This key has never existed.");
  // The last version of a page is the first of the next, where its predecessor is known.
  const shown = more ? versions.slice(0, -1) : versions;
  const isCurrent = (index) => index === 0 && revision === "0";
  const rows = shown.map((each, index) => version(each, versions[index + 1], isCurrent(index), { ...context, oldest }));
  if (!before) {
    rows[0].open = true;
    context.onNewest(versions[0].mod_revision);
  }
  const rest = h("div", { class: "older" });
  const older = () => show(rest, signal, () => history(key, context, versions.at(-1).mod_revision));
  rest.append(more ? button("Show older versions", older) : h("p", { class: "muted" }, compacted));
  return h("div", { class: "history" }, rows, rest);
}

function version(pair, previous, isCurrent, { place, session, oldest, signal }) {
  const isDeletion = pair.version === "0";
  const content = h("div");
  // The oldest version that is kept may have been written before the compaction.
  const readable = ({ mod_revision: revision }) => (BigInt(revision) < BigInt(oldest) ? oldest : revision);
  const isBaseKnown = Boolean(previous) || pair.version === "1";
  const restored = isDeletion ? previous : !isCurrent && pair;
  const label = isDeletion ? "Restore the deleted value" : "Restore this version";
  const load = async () => [
    isBaseKnown
      ? await difference(pair.key, previous ? readable(previous) : "0", readable(pair), signal)
      : h("p", { class: "muted" }, "The previous version has been compacted."),
    h(
      "div",
      { class: "controls" },
      session.allow_writes && restored && restoreButton(label, pair.key, readable(restored), place),
      !isDeletion && h("a", { href: place.href({ rev: readable(pair), tab: "" }) }, "Show this version"),
    ),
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
