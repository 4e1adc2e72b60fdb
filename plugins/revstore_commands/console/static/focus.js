// Keeps the keyboard focus in place when its element is removed.
//
// A browser would move it to the start of the page. It goes to the closest container that
// is left instead, and not to another control, which the next Enter would press.

export function keepFocus() {
  let path = [];

  function restore() {
    if (document.activeElement !== document.body || path[0]?.isConnected !== false) return;
    const container = path.find((element) => element.isConnected);
    if (container === document.body) return;
    if (!container.hasAttribute("tabindex")) {
      container.tabIndex = -1;
      container.addEventListener("blur", () => document.activeElement === container || container.removeAttribute("tabindex"));
    }
    container.focus({ preventScroll: true });
  }

  document.addEventListener("focusin", (event) => (path = event.composedPath()));
  // After a click on the background, no element is to get the focus back.
  document.addEventListener("pointerdown", ({ target }) => path[0]?.contains(target) || (path = []));
  new MutationObserver(restore).observe(document.body, { childList: true, subtree: true });
}
