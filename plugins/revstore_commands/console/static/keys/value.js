// Shows a value as its renderer's text, or as text, JSON or hex, one part at a time.

import { decode, escape, fromBase64, hex } from "../bytes.js";
import { fill, h } from "../dom.js";
import { count } from "../format.js";
import { marked, visible } from "../text.js";
import { button, choice } from "../widgets/parts.js";
import { highlight, indent, isJson } from "./json.js";
import { highlightYaml } from "./yaml.js";

const PART_CHARACTERS = 32 * 1024;
const PART_BYTES = 4 * 1024;
const LANGUAGES = { json: "json", kubernetes: "yaml" };
const HIGHLIGHTERS = { json: highlight, yaml: highlightYaml };

// `viewing` remembers the chosen format and part, for the key's next value, and has
// `reveal`. A pair with hidden parts comes without its bytes: `onReveal(true)` must show it
// again with them, and `fetchWhole()` return it with them.
export function valueViewer(pair, viewing, { actions, onReveal, fetchWhole }) {
  const bytes = pair.value === null ? null : fromBase64(pair.value);
  const text = bytes && decode(bytes);
  const hasJson = text !== null && isJson(text);
  // Stored JSON is indented here, where its size is not limited.
  const isRedundant = pair.rendered?.format === (hasJson ? "json" : bytes && "hex");
  const rendered = isRedundant ? null : pair.rendered;
  // The format names the layers from the outside in, such as "gzip, json".
  const language = LANGUAGES[rendered?.format.split(", ").at(-1)];
  const label = language === "yaml" ? "YAML" : "Decoded";
  const formats = { ...(rendered && { rendered: label }), ...(hasJson && { json: "JSON" }), text: "Text", hex: "Hex" };
  const raw = hasJson ? "json" : text === null || text.includes("\0") ? "hex" : "text";
  let format = formats[viewing.format] ? viewing.format : rendered ? "rendered" : raw;
  let indented = null;
  const pre = h("pre", { tabindex: "0", role: "region", "aria-label": "Value" });
  const cut = h("p", { class: "muted" }, "This text is shortened; the other views have the whole value.");
  const pager = h("div", { class: "pager" });

  // Return the length of the content, the length of a part, and a function that shows one.
  function source() {
    if (format !== "rendered") {
      if (!bytes) return [1, 1, () => muted("The stored bytes include the hidden fields. Show them to see this view.")];
      if (format === "hex") return [bytes.length, PART_BYTES, (from, to) => hexDump(bytes, from, to)];
      if (text === null) return [bytes.length, PART_BYTES, (from, to) => marked(escape(bytes.subarray(from, to)))];
    }
    const whole = format === "rendered" ? rendered.text : format === "json" ? (indented ??= indent(text)) : text;
    const render = (whole.length <= PART_CHARACTERS && HIGHLIGHTERS[format === "rendered" ? language : format]) || visible;
    return [whole.length, PART_CHARACTERS, (from, to) => render(whole.slice(boundary(whole, from), boundary(whole, to)))];
  }

  function draw(wanted) {
    const [length, step, render] = source();
    const parts = Math.max(1, Math.ceil(length / step));
    const part = (viewing.part = Math.max(0, Math.min(wanted, parts - 1)));
    pre.className = `value ${format}`;
    fill(pre, length ? render(part * step, (part + 1) * step) : muted("The value is empty."));
    cut.hidden = !(format === "rendered" && rendered.cut);
    pre.scrollTop = 0;
    pager.hidden = parts === 1;
    Object.assign(number, { max: parts, value: part + 1 });
    total.textContent = `of ${count(parts)}`;
  }

  const number = h("input", { type: "number", min: 1, "aria-label": "Part", onchange: () => draw(Math.floor(number.value) - 1) });
  const total = h("span");
  const step = (label, by) => button(label, () => draw(viewing.part + by));
  fill(pager, step("Previous", -1), "Part", number, total, step("Next", 1));
  const setFormat = (chosen) => {
    format = viewing.format = chosen;
    draw(0);
  };
  const save = async () => download(bytes ? pair : await fetchWhole());
  const buttons = h("div", { class: "controls" }, button("Download", save), actions);
  const hiding = (!bytes || viewing.reveal) && revealButton(viewing.reveal, onReveal);
  const views = h("div", { class: "controls" }, choice("Format", formats, format, setFormat), hiding);
  draw(viewing.part ?? 0);
  return [h("div", { class: "toolbar" }, views, buttons), pre, cut, pager];
}

export function revealButton(isRevealed, onReveal) {
  return button(isRevealed ? "Hide fields" : "Show hidden fields", () => onReveal(!isRevealed), { class: "reveal" });
}

function muted(text) {
  return h("span", { class: "muted" }, text);
}

// Move an index that would split a surrogate pair.
function boundary(text, index) {
  return /[\udc00-\udfff]/.test(text[index] ?? "") ? index + 1 : index;
}

function hexDump(bytes, from, to) {
  const lines = [];
  const width = matchMedia("(max-width: 760px)").matches ? 8 : 16;
  const character = (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".");
  for (let offset = from; offset < Math.min(to, bytes.length); offset += width) {
    const line = [...bytes.subarray(offset, offset + width)];
    lines.push(
      h("span", { class: "muted" }, offset.toString(16).padStart(8, "0")),
      `  ${line.map(hex).join(" ").padEnd(3 * width)} ${line.map(character).join("")}\n`,
    );
  }
  return lines;
}

function download(pair) {
  if (!pair) return;
  const [key, bytes] = [pair.key, fromBase64(pair.value)];
  const address = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  h("a", { href: address, download: key.split("/").at(-1) || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60_000);
}
