// Banners for the actions that stopped before their end.

import { call } from "../api.js";
import { h } from "../dom.js";
import { refresh } from "../refresh.js";
import { repeat } from "../tasks.js";
import { button } from "../widgets/parts.js";
import { notice } from "../widgets/states.js";
import { startAction, WRITTEN } from "./action.js";
import { amountOf, titleOf } from "./views.js";

const POLL_MS = 5000;

export function watchInterrupted(element, signal) {
  async function poll() {
    const { outcomes } = await call("interrupted", {}, signal);
    refresh(element, outcomes.map(banner));
  }

  function banner(outcome) {
    // If this fails, the banner stays.
    const dismiss = () => call("dismiss", { id: outcome.id }, signal).then(poll).catch(() => null);
    const controls = h(
      "div",
      { class: "controls" },
      button("Preview the rest", () => startAction(outcome.action, dismiss)),
      outcome.undo && button("Undo", () => startAction(outcome.undo)),
      button("Dismiss", dismiss, { class: "quiet" }),
    );
    const result = notice("warn", ["Interrupted: ", titleOf(outcome.action)], h("p", {}, `${amountOf(outcome.action, outcome)}.`), controls);
    result.dataset.id = outcome.id;
    return result;
  }

  // The pages report the same errors.
  repeat(signal, POLL_MS, poll, () => null);
  document.addEventListener(WRITTEN, () => poll().catch(() => null), { signal });
}
