// A treemap whose boxes are links.

import { fill, h, onResize, svg } from "../dom.js";
import { squarify } from "./squarify.js";

const HEADER = 22;
const GAP = 1.5;
const CHARACTER_WIDTH = 7.3;
// A folder with this share of its level only frames the next level, which gets the colors.
// Kubernetes keeps a tiny key beside /registry/.
const DOMINANT_SHARE = 0.95;

// An item is {weight, label, detail, title, href, shaded, children}. `shaded` is the
// fraction of a box that is drawn darker.
export function treemap(items, label, signal) {
  const element = h("div", { class: "treemap" });
  const draw = () => {
    const [width, height] = [element.clientWidth, element.clientHeight];
    const boxes = layOut(items, { x: 0, y: 0, width, height }, null);
    fill(element, svg("svg", { width, height, role: "group", "aria-label": label }, boxes));
  };
  onResize(element, draw, signal);
  return element;
}

function layOut(items, bounds, inheritedColor) {
  const shown = items.filter((item) => item.weight > 0);
  const total = shown.reduce((sum, item) => sum + item.weight, 0);
  return squarify(shown.map((item) => item.weight), bounds).map((outer, index) => {
    const [item, box] = [shown[index], inset(outer, GAP, GAP)];
    const isOpen = item.children.length > 0 && box.width > 90 && box.height > 70;
    const isFrame = inheritedColor === null && isOpen && item.weight >= DOMINANT_SHARE * total;
    const color = isFrame ? null : (inheritedColor ?? (item.href ? index % 6 : "rest"));
    return box.width >= 1 && box.height >= 1 && drawItem(item, box, color, isOpen);
  });
}

function drawItem(item, box, color, isOpen) {
  const shade = { ...box, y: box.y + box.height * (1 - item.shaded) };
  shade.height = box.height * item.shaded;
  const text = (content, line, kind) =>
    box.height > 22 + 16 * line &&
    svg("text", { x: box.x + 6, y: box.y + 16 * (line + 1), class: kind }, fit(content, box));
  const both = `${item.label}  ${item.detail}`;
  const link = svg(
    item.href ? "a" : "g",
    // The table below the map has the same links, in an order that suits a keyboard.
    { href: item.href, tabindex: item.href && "-1", "aria-label": item.title },
    svg("title", {}, item.title),
    svg("rect", { ...box, rx: 4, class: isOpen ? "frame" : "box" }),
    !isOpen && svg("rect", { ...shade, rx: 4, class: "shade" }),
    text(isOpen && fit(both, box) === both ? both : item.label, 0, "label"),
    !isOpen && fit(item.detail, box) === item.detail && text(item.detail, 1, "detail"),
  );
  const inner = isOpen && layOut(item.children, inset(box, 2, HEADER), color);
  return svg("g", { class: `series-${color ?? "rest"}` }, link, inner);
}

function inset({ x, y, width, height }, side, top) {
  return { x: x + side, y: y + top, width: width - 2 * side, height: height - top - side };
}

function fit(text, { width }) {
  const room = Math.floor((width - 10) / CHARACTER_WIDTH);
  if (text.length <= room) return text;
  return room < 4 ? "" : `${text.slice(0, room - 1).toWellFormed()}\u2026`;
}
