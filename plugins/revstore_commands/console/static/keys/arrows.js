// Keyboard use of the tree: the arrow keys choose a row, and Tab visits only that row and its button.

export function arrowKeys(container, signal) {
  const rows = () => [...container.querySelectorAll(".row")];

  function keepOneStop(preferred) {
    const all = rows();
    const stop = preferred ?? all.find((row) => row.tabIndex === 0) ?? all[0];
    for (const row of all) {
      row.tabIndex = row === stop ? 0 : -1;
      if (row.nextElementSibling?.matches(".narrow")) row.nextElementSibling.tabIndex = row.tabIndex;
    }
  }

  function move(event) {
    const [all, row] = [rows(), event.target.matches(".narrow") ? event.target.previousElementSibling : event.target];
    const index = all.indexOf(row);
    if (index < 0 || event.altKey || event.ctrlKey || event.metaKey) return;
    const parent = row.closest("ul").closest("li")?.querySelector(".row");
    const actions = {
      ArrowDown: () => all[index + 1]?.focus(),
      ArrowUp: () => all[index - 1]?.focus(),
      ArrowRight: () => (row.ariaExpanded === "false" ? row.click() : all[index + 1]?.focus()),
      ArrowLeft: () => (row.ariaExpanded === "true" ? row.click() : parent?.focus()),
      Home: () => all[0].focus(),
      End: () => all.at(-1).focus(),
    };
    if (!actions[event.key]) return;
    event.preventDefault();
    actions[event.key]();
  }

  const observer = new MutationObserver(() => keepOneStop());
  observer.observe(container, { childList: true, subtree: true });
  signal.addEventListener("abort", () => observer.disconnect());
  container.addEventListener("keydown", move);
  container.addEventListener("focusin", ({ target }) => target.matches(".row") && keepOneStop(target));
}
