// A modal dialog. The browser keeps the focus inside it, and gives it back afterwards.

import { h } from "../dom.js";
import { button } from "./parts.js";

// Return {body, footer, signal, close, setTitle, setBusy}. Closing aborts the signal.
// A busy dialog stays open.
export function openDialog(title) {
  const controller = new AbortController();
  const { signal } = controller;
  const heading = h("h2", { id: "dialog-title" }, title);
  const [body, footer] = [h("div", { class: "body" }), h("footer", { class: "controls" })];
  const closeButton = button("Close", close, { class: "quiet" });
  const header = h("header", {}, heading, closeButton);
  const element = h("dialog", { class: "card", "aria-labelledby": "dialog-title", oncancel, onclose }, header, body, footer);

  function close() {
    if (!closeButton.disabled) element.close();
  }

  function oncancel(event) {
    if (closeButton.disabled) event.preventDefault();
  }

  function onclose() {
    // A page cannot cancel a second Escape.
    if (closeButton.disabled) return element.showModal();
    controller.abort();
    element.remove();
    // The button that opened the dialog may have been redrawn.
    if (document.activeElement === document.body) document.querySelector("main").focus({ preventScroll: true });
  }

  addEventListener("hashchange", close, { signal });
  addEventListener("beforeunload", (event) => closeButton.disabled && event.preventDefault(), { signal });
  document.body.append(element);
  element.showModal();
  return {
    body,
    footer,
    signal,
    close,
    setTitle: (...nodes) => heading.replaceChildren(...nodes.flat(Infinity)),
    setBusy: (isBusy) => (closeButton.disabled = isBusy),
  };
}
