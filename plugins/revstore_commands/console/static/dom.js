// Builds elements. A string always becomes a text node; nothing here parses markup.

const SVG = "http://www.w3.org/2000/svg";
const listeners = new WeakMap();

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

// Give an element the listeners that another one was built with, instead of its own.
export function takeListeners(element, other) {
  for (const each of listeners.get(element) ?? []) element.removeEventListener(...each);
  for (const each of listeners.get(other) ?? []) element.addEventListener(...each);
  listeners.set(element, listeners.get(other));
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
    if (name.startsWith("on")) listen(element, name.slice(2), value);
    else if (name === "style") Object.assign(element.style, value);
    else if (isPresent(value)) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...flatten(children));
  return element;
}

function listen(element, type, listener) {
  element.addEventListener(type, listener);
  listeners.set(element, [...(listeners.get(element) ?? []), [type, listener]]);
}

export function flatten(children) {
  return children.flat(Infinity).filter(isPresent);
}

function isPresent(value) {
  return value !== null && value !== undefined && value !== false && value !== "";
}
