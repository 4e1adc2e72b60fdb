// The list of the console's recent actions, from which each can be undone.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { openDialog } from "../widgets/dialog.js";
import { button } from "../widgets/parts.js";
import { empty, show } from "../widgets/states.js";
import { startAction } from "./action.js";
import { amountOf, titleOf } from "./views.js";

export function showRecentActions() {
  const dialog = openDialog("Undo an action");
  fill(dialog.footer, button("Cancel", dialog.close));

  function row(outcome) {
    function undo() {
      dialog.signal.addEventListener("abort", () => startAction(outcome.undo));
      dialog.close();
    }
    const text = h("div", {}, titleOf(outcome.action), h("small", {}, amountOf(outcome.action, outcome)));
    return h("li", {}, text, button("Undo", undo));
  }

  show(dialog.body, dialog.signal, async () => {
    const lists = await Promise.all(["finished", "interrupted"].map((route) => call(route, {}, dialog.signal)));
    const outcomes = lists.flatMap((list) => list.outcomes).filter((outcome) => outcome.undo);
    if (outcomes.length) return h("ul", { class: "recent" }, outcomes.toReversed().map(row));
    return empty("No recent actions", "An edit or a deletion of one key is undone in its History.");
  });
}
