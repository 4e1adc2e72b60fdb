// Banners for the actions whose page was closed while they ran.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { repeat } from "../tasks.js";
import { button } from "../widgets/parts.js";
import { notice } from "../widgets/states.js";
import { startAction } from "./action.js";
import { amountOf, hasWritten, titleOf } from "./views.js";

const POLL_MS = 5000;

export function watchInterrupted(element, signal) {
  let shown = "";

  async function poll() {
    const { outcomes } = await call("interrupted", {}, signal);
    const digests = outcomes.map((outcome) => outcome.digest).join();
    if (digests !== shown) fill(element, outcomes.map(banner));
    shown = digests;
  }

  function banner(outcome) {
    // If this fails, the banner stays.
    const dismiss = () => call("dismiss", { digest: outcome.digest }, signal).then(poll).catch(() => null);
    const controls = h(
      "div",
      { class: "controls" },
      button("Preview the rest", () => startAction(outcome.action, dismiss)),
      hasWritten(outcome) && button("Undo", () => startAction(outcome.undo, dismiss)),
      button("Dismiss", dismiss, { class: "quiet" }),
    );
    return notice("warn", ["Interrupted: ", titleOf(outcome.action)], h("p", {}, `${amountOf(outcome)}.`), controls);
  }

  // The pages report the same errors.
  repeat(signal, POLL_MS, poll, () => null);
}
