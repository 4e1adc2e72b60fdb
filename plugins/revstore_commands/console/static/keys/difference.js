// The difference between two values of a key.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { count, size } from "../format.js";
import { name, visible } from "../text.js";
import { openDialog } from "../widgets/dialog.js";
import { badge, button } from "../widgets/parts.js";
import { show } from "../widgets/states.js";
import { revealButton } from "./value.js";

const LINE_KINDS = { "+": "added", "-": "removed", "@": "muted", "(": "muted" };
const TONES = { added: "good", changed: "accent", removed: "bad" };

export function kindBadge(kind, text = kind) {
  return badge(text, TONES[kind]);
}

// Return the nodes for a diff that the server has sent.
export function diffView({ lines, cut, same, sizes }) {
  const note = (text) => h("p", { class: "muted" }, text);
  if (same) return note(sizes[0] ? "The value is the same." : "The value is empty.");
  if (lines === null) return note(`Binary value: ${size(sizes[0])} before, ${size(sizes[1])} after.`);
  const line = (text) => h("span", { class: LINE_KINDS[text[0]] }, visible(text), "\n");
  return [h("pre", { class: "value diff", tabindex: "0" }, lines.map(line)), cut && note("The difference is shortened.")];
}

// Return the difference of a key between two revisions; "0" stands for no value.
export async function difference(key, old, revision, signal) {
  const element = h("div", { class: "difference" });
  async function load(reveal) {
    const change = await call("change", { key, old, new: revision, reveal }, signal);
    return [diffView(change), (reveal || change.has_hidden) && revealButton(reveal, onReveal)];
  }
  async function onReveal(reveal) {
    await show(element, signal, () => load(reveal));
    element.querySelector(".reveal")?.focus();
  }
  fill(element, await load(false));
  return element;
}

// Return a button that shows a difference in a dialog, which a live table cannot redraw.
export function differenceButton(key, old, revision) {
  function open() {
    const { body, signal } = openDialog(name(key));
    const span = old === "0" ? "Created by" : `From revision ${count(old)} to`;
    show(body, signal, async () => [
      h("p", { class: "muted" }, `${span} revision ${count(revision)}`),
      await difference(key, old, revision, signal),
    ]);
  }
  return button("Diff", open, { class: "quiet", "aria-label": `Diff of ${key}` });
}
