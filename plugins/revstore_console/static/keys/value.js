// Shows a value as text, JSON or hex, one part at a time.

import { decode, escape, hex } from "../bytes.js";
import { fill, h } from "../dom.js";
import { count } from "../format.js";
import { marked, visible } from "../text.js";
import { button, choice } from "../widgets/parts.js";
import { highlight, indent, isJson } from "./json.js";

const PART_CHARACTERS = 32 * 1024;
const PART_BYTES = 4 * 1024;

// `viewing` remembers the chosen format and part, for the key's next value.
export function valueViewer(key, bytes, viewing, actions) {
  const text = decode(bytes);
  const formats = { ...(text !== null && isJson(text) && { json: "JSON" }), text: "Text", hex: "Hex" };
  const preferred = formats.json ? "json" : text === null || text.includes("\0") ? "hex" : "text";
  let format = formats[viewing.format] ? viewing.format : preferred;
  let indented = null;
  const pre = h("pre", { tabindex: "0", role: "region", "aria-label": "Value" });
  const pager = h("div", { class: "pager" });

  // Return the length of the content, the length of a part, and a function that shows one.
  function source() {
    if (format === "hex") return [bytes.length, PART_BYTES, (from, to) => hexDump(bytes, from, to)];
    if (text === null) return [bytes.length, PART_BYTES, (from, to) => marked(escape(bytes.subarray(from, to)))];
    const whole = format === "json" ? (indented ??= indent(text)) : text;
    const render = format === "json" && whole.length <= PART_CHARACTERS ? highlight : visible;
    return [whole.length, PART_CHARACTERS, (from, to) => render(whole.slice(boundary(whole, from), boundary(whole, to)))];
  }

  function draw(wanted) {
    const [length, step, render] = source();
    const parts = Math.max(1, Math.ceil(length / step));
    const part = (viewing.part = Math.max(0, Math.min(wanted, parts - 1)));
    pre.className = `value ${format}`;
    fill(pre, length ? render(part * step, (part + 1) * step) : h("span", { class: "muted" }, "The value is empty."));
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
  const buttons = h("div", { class: "controls" }, button("Download", () => download(key, bytes)), actions);
  draw(viewing.part ?? 0);
  return [h("div", { class: "toolbar" }, choice("Format", formats, format, setFormat), buttons), pre, pager];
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

function download(key, bytes) {
  const address = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  h("a", { href: address, download: key.split("/").at(-1) || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60_000);
}
