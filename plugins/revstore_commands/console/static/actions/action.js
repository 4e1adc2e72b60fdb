// The dialog of an action on many keys: its destination, preview, progress and outcome.

import { ApiError, call, stream } from "../api.js";
import { fill, h } from "../dom.js";
import { latestOnly } from "../tasks.js";
import { openDialog } from "../widgets/dialog.js";
import { button } from "../widgets/parts.js";
import { failure } from "../widgets/states.js";
import { outcomeView, previewView, progressView, titleOf, totalOf, verbOf } from "./views.js";

// The event that the document gets after an action may have written.
export const WRITTEN = "written";

// `onDone(action)` runs when the dialog closes, if the action is complete and not undone.
export function startAction(first, onDone = null) {
  const dialog = openDialog(titleOf(first));
  const nextSignal = latestOnly(dialog.signal);
  let [done, isUndoing] = [null, false];
  dialog.signal.addEventListener("abort", () => done && onDone?.(done));

  // Enter never confirms by accident: the focus goes to a field or to the last button.
  function display(content, ...buttons) {
    fill(dialog.body, content);
    dialog.body.scrollTop = 0;
    fill(dialog.footer, buttons);
    (dialog.body.querySelector("input") ?? dialog.footer.lastElementChild).focus();
  }

  const cancel = (label = "Cancel") => button(label, dialog.close);
  const back = (action) => action.kind === "copy" && button("Back", () => askDestination(action));

  function askDestination(action) {
    const value = action.destination ?? action.source;
    const field = h("input", { id: "destination", value, required: true, spellcheck: "false", autocomplete: "off" });
    function onsubmit(event) {
      event.preventDefault();
      const needsSlash = action.is_prefix && action.source.endsWith("/") && !field.value.endsWith("/");
      const destination = field.value + (needsSlash ? "/" : "");
      field.setCustomValidity(destination === action.source ? "Choose another name." : "");
      if (field.reportValidity()) preview({ ...action, destination, existing: "fail" });
    }
    const label = h("label", { for: "destination" }, action.is_prefix ? "New folder name" : "New key name");
    const form = h("form", { class: "editor", onsubmit, oninput: () => field.setCustomValidity("") }, label, field);
    dialog.setTitle(titleOf({ ...action, destination: undefined }));
    display(form, button("Preview", () => form.requestSubmit(), { class: "primary" }), cancel());
    field.setSelectionRange(value.length, value.length);
  }

  async function preview(action, reveal = false) {
    const [signal, progress] = [nextSignal(), progressView()];
    dialog.setTitle(titleOf(action));
    display(progress.element, cancel());
    try {
      const plan = await lastOf(stream("preview", { action, reveal }, signal), progress.update);
      const content = previewView(action, plan, reveal, (changes, shown = reveal) => preview({ ...action, ...changes }, shown));
      const tone = action.kind === "delete" ? "primary danger" : "primary";
      const confirm = totalOf(plan.counts) > 0 && button(verbOf(action), singleClick(() => write(action, plan)), { class: tone });
      display(content, confirm, back(action), cancel());
    } catch (error) {
      if (signal.aborted) return;
      const again = (label, changes) => button(label, () => preview({ ...action, ...changes }));
      const choices = [again("Overwrite such keys", { existing: "overwrite" }), again("Skip such keys", { existing: "skip" })];
      display(failure(error), error.kind === "exists" ? choices : again("Try again"), back(action), cancel());
    }
  }

  async function write(action, plan) {
    const progress = progressView();
    const { digest, revision } = plan;
    let outcome = { done: {} };
    dialog.setBusy(true);
    // A failure to stop also ends the stream, which reports it.
    display(progress.element, button("Stop", singleClick(() => call("stop", { digest }).catch(() => null))));
    try {
      outcome = await lastOf(stream("apply", { action, digest, revision }, dialog.signal), (report) => {
        outcome = report;
        progress.update(report);
      });
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      outcome = { ...outcome, failure: error, is_lost: error.kind === "offline" };
    }
    dialog.setBusy(false);
    conclude(action, { ...outcome, left: outcome.left ?? plan.counts }, plan);
  }

  function conclude(action, outcome, plan) {
    if (outcome.undo) done = outcome.failure || isUndoing ? null : action;
    document.dispatchEvent(new Event(WRITTEN));
    function undo() {
      isUndoing = true;
      preview(outcome.undo);
    }
    display(
      outcomeView(action, outcome, plan),
      outcome.failure && button("Preview again", () => preview(action)),
      outcome.undo && button("Undo", undo),
      cancel(outcome.failure ? "Close" : "Done"),
    );
  }

  if (first.kind === "copy" && first.destination === undefined) askDestination(first);
  else preview(first);
}

// The second click of a double click was meant for the button that was there before.
function singleClick(handle) {
  return (event) => event.detail > 1 || handle();
}

// Return the document that follows a stream's progress reports.
async function lastOf(reports, onProgress) {
  for await (const report of reports) {
    if (!report.progress) return report;
    onProgress(report);
  }
  throw new ApiError({ kind: "offline", message: "the response ended early" });
}
