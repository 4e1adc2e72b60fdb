// Shows other people's text, with nothing hidden in it.

import { escapeAll, INVISIBLE } from "./bytes.js";
import { h } from "./dom.js";

const NAME_LENGTH_MAX = 400;
const ESCAPES = /((?:\\x[0-9a-fA-F]{2})+)/;

// Return nodes for raw text, in which invisible characters appear as marked escapes.
export function visible(text) {
  const nodes = [];
  let end = 0;
  for (const match of text.matchAll(INVISIBLE)) {
    nodes.push(text.slice(end, match.index), mark(escapeAll(match[0])));
    end = match.index + match[0].length;
  }
  return [...nodes, text.slice(end)];
}

// Return nodes for text that already has escapes.
export function marked(escaped) {
  return escaped.split(ESCAPES).map((part, index) => (index % 2 ? mark(part) : part));
}

// Return an element for a key or a name. Right-to-left text cannot reorder its neighbors.
export function name(text) {
  const isLong = text.length > NAME_LENGTH_MAX;
  const shown = text.slice(0, NAME_LENGTH_MAX).toWellFormed();
  const escaped = shown.replace(INVISIBLE, escapeAll).replace(/[\t\n]/g, escapeAll);
  return h("bdi", { class: "name", dir: "ltr" }, marked(escaped), isLong && mark("\u2026"));
}

// Return the part of a key after a prefix.
export function relative(key, prefix) {
  return (key.startsWith(prefix) && key.slice(prefix.length)) || key;
}

// Return the folders that contain a key or a prefix, outermost first.
export function folders(key) {
  const ends = [...key.matchAll(/(?<!^)\//g)].map((match) => match.index + 1);
  return ends.map((end) => key.slice(0, end));
}

function mark(text) {
  return h("span", { class: "escape" }, text);
}
