// Builds elements. A string always becomes a text node; nothing here parses markup.

const SVG = "http://www.w3.org/2000/svg";

// Attributes named on* are listeners, and `style` is an object. Children may be nested
// arrays; null, undefined, false and "" are left out.
export function h(tag, attributes, ...children) {
  return build(document.createElement(tag), attributes, children);
}

export function svg(tag, attributes, ...children) {
  return build(document.createElementNS(SVG, tag), attributes, children);
}

export function fill(parent, ...children) {
  parent.replaceChildren(...flatten(children));
}

// Like `fill`, for content that a timer refreshes. It keeps the focus and the scroll
// position of tables, and waits while the user is clicking or has selected text in it.
export function refresh(parent, ...children) {
  if (parent.querySelector("a:active, button:active") || hasSelection(parent)) return;
  const stops = () => [...parent.querySelectorAll("a, button, [tabindex]")];
  const tables = () => [...parent.querySelectorAll(".scroll")];
  const focused = stops().indexOf(document.activeElement);
  const offsets = tables().map((table) => table.scrollLeft);
  fill(parent, ...children);
  stops()[focused]?.focus({ preventScroll: true });
  tables().forEach((table, index) => (table.scrollLeft = offsets[index] ?? 0));
}

export function hasSelection(element) {
  const selection = getSelection();
  return !selection.isCollapsed && element.contains(selection.anchorNode);
}

// Call `draw` whenever the element's width changes.
export function onResize(element, draw, signal) {
  let width = 0;
  const observer = new ResizeObserver(() => {
    if (element.clientWidth === width) return;
    width = element.clientWidth;
    requestAnimationFrame(draw);
  });
  observer.observe(element);
  signal.addEventListener("abort", () => observer.disconnect());
}

function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "style") Object.assign(element.style, value);
    else if (isPresent(value)) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...flatten(children));
  return element;
}

function flatten(children) {
  return children.flat(Infinity).filter(isPresent);
}

function isPresent(value) {
  return value !== null && value !== undefined && value !== false && value !== "";
}
