// Updates content that a timer refreshes, without taking anything from under the user.
//
// An element that is the same as before stays in the document, and so keeps its focus, its
// scroll position and a click in progress. A control is never reused for another purpose.

import { flatten, hasSelection, takeListeners } from "./dom.js";

// A row of a table whose order may change; see `table`.
const ROW_IN_USE = "tbody.ranked > tr:is(:hover, :focus-within)";

// Like `fill`. It waits while the user has selected text in the parent.
export function refresh(parent, ...children) {
  if (hasSelection(parent)) return;
  const row = document.querySelector(ROW_IN_USE);
  const top = row?.getBoundingClientRect().top;
  const wanted = document.createDocumentFragment();
  wanted.append(...flatten(children));
  updateChildren(parent, wanted);
  // Whatever is above that row may have grown or shrunk.
  if (row?.isConnected) scrollBy(0, row.getBoundingClientRect().top - top);
}

function updateChildren(parent, wanted) {
  const unused = Map.groupBy(parent.childNodes, identityOf);
  const nodes = [...wanted.childNodes].map((node) => {
    const old = unused.get(identityOf(node))?.shift();
    return old ? update(old, node) : node;
  });
  arrange(parent, holdRows(parent, nodes));
}

function identityOf(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return "";
  const purpose = node.localName === "button" ? [node.textContent, node.ariaLabel] : node.getAttribute("href");
  return JSON.stringify([node.localName, node.dataset.id, node.classList[0], purpose]);
}

function update(old, node) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== node.data) old.data = node.data;
    return old;
  }
  // The content security policy forbids setting a style as an attribute.
  old.style.cssText = node.style.cssText;
  for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
    const value = node.getAttribute(name);
    const holdsFocus = name === "tabindex" && old === document.activeElement;
    if (name === "style" || holdsFocus || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  takeListeners(old, node);
  updateChildren(old, node);
  return old;
}

// While a row has the pointer or the focus, keep the order, and add new rows at the end.
// Up to that row, one that is no longer listed stays too, so that none moves up.
function holdRows(parent, nodes) {
  if (!parent.matches("tbody.ranked")) return nodes;
  const rows = [...parent.rows];
  const lastInUse = rows.findLastIndex((row) => row.matches(ROW_IN_USE));
  if (lastInUse < 0) return nodes;
  const listed = new Set(nodes);
  const held = rows.filter((row, index) => listed.has(row) || index <= lastInUse);
  for (const row of held) row.toggleAttribute("data-gone", !listed.has(row));
  return [...new Set([...held, ...nodes])];
}

// Moving an element would drop its focus, so the others move around that one.
function arrange(parent, nodes) {
  const kept = new Set(nodes);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();
  let following = null;
  for (const node of nodes.toReversed()) {
    const isInPlace = node.parentNode === parent && node.nextSibling === following;
    if (!isInPlace && !node.contains(document.activeElement)) parent.insertBefore(node, following);
    following = node;
  }
}
