// The contents of an action's dialog.

import { fill, h } from "../dom.js";
import { count, plural } from "../format.js";
import { diffView, kindBadge } from "../keys/difference.js";
import { revealButton } from "../keys/value.js";
import { name, visible } from "../text.js";
import { button, meter } from "../widgets/parts.js";
import { empty, loading, notice, objection } from "../widgets/states.js";

const VERBS = { added: "create", changed: "change", removed: "delete" };
const CHANGES_OPEN = 3;

export function verbOf({ kind, move }) {
  return { revert: "Restore", undo: "Restore", delete: "Delete", copy: move ? "Rename" : "Copy" }[kind];
}

export function titleOf(action) {
  const verb = `${verbOf(action)} `;
  if (action.kind === "undo") return ["Undo the changes to ", namesOf(action)];
  if (action.kind === "revert") return [verb, namesOf(action), ` to revision ${count(action.to_revision)}`];
  if (action.kind === "delete") return [verb, name(action.prefix)];
  return [verb, name(action.source), action.destination === undefined ? [] : [" to ", name(action.destination)]];
}

export function totalOf(counts) {
  return Object.values(counts).reduce((sum, each) => sum + each, 0);
}

// `revise(changes, reveal)` previews a variation of the action.
export function previewView(action, plan, reveal, revise) {
  const total = totalOf(plan.counts);
  const warnings = [plan.skipped > 0 && skipped(action, plan, revise), plan.detached > 0 && detached(plan, revise)];
  if (plan.permanent) warnings.push(notice("warn", `${plural(plan.permanent, "key")} with a lease will lose it, and never expire`));
  if (plan.is_resumed) warnings.push(notice("info", "This continues an unfinished action", h("p", {}, "One undo takes back all of it.")));
  warnings.push(plan.caveats.map(caveat));
  for (const text of plan.objections) warnings.push(objection(text));
  if (plan.later) warnings.push(notice("warn", `Skipping ${plural(plan.later, "key")} that changed again afterwards`, firstKeys(plan.later, plan.later_keys)));
  if (!total) return [warnings, empty("Nothing to write", !plan.skipped && !plan.later && "The keys are already as this would leave them.")];
  const counts = Object.entries(VERBS).map(([kind, verb]) => plan.counts[kind] > 0 && kindBadge(kind, `${count(plan.counts[kind])} to ${verb}`));
  const basis = `as of revision ${count(plan.revision)}${plan.is_atomic ? ", in one transaction" : ""}`;
  const hiding = (reveal || plan.changes.some((change) => change.has_hidden)) && revealButton(reveal, (shown) => revise({}, shown));
  const rest = total - plan.changes.length;
  return [
    h("div", { class: "toolbar" }, h("div", { class: "controls counts" }, counts, h("span", { class: "muted" }, basis)), hiding),
    !plan.is_atomic &&
      notice("warn", "Too large for one transaction", h("p", {}, "Other clients will see it half done. If it stops, you can finish or undo it.")),
    warnings,
    h("div", { class: "history" }, plan.changes.map(changeView)),
    rest > 0 && h("p", { class: "muted" }, `and ${count(rest)} more`),
  ];
}

// Return {element, update(report)}.
export function progressView() {
  const [status, bar] = [loading("Starting"), h("div")];
  function update({ progress: { phase, rows, total } }) {
    const done = rows > 0 ? `: ${count(rows)}${total ? ` of ${count(total)}` : ""}` : "";
    status.textContent = phase[0].toUpperCase() + phase.slice(1) + done;
    fill(bar, total > 0 && meter([rows / total, "live"]));
  }
  return { element: h("div", { class: "progress" }, status, bar), update };
}

export function outcomeView(action, outcome, plan) {
  const { failure, caveats = [] } = outcome;
  const advice = outcome.undo && [caveats.map(caveat), undoAdvice(outcome)];
  if (!failure) {
    const skipped = plan.skipped + plan.later;
    const rest = skipped > 0 && h("p", {}, `Skipped ${plural(skipped, "key")}, as the preview said.`);
    return [notice("good", amountOf(action, outcome), rest), advice];
  }
  const reason = h("p", {}, failure.kind === "conflict" && "Conflict: ", visible(failure.message));
  const lost = outcome.is_lost && h("p", {}, "The connection to the console broke. Its terminal shows how much was written.");
  const hint = failure.hint && h("p", { class: "muted" }, failure.hint);
  return [notice(failure.kind === "stopped" ? "warn" : "bad", amountOf(action, outcome), lost || reason, hint), advice];
}

// Return a sentence about what all runs of an action have done.
export function amountOf(action, outcome) {
  const isDoubtful = outcome.is_lost || outcome.is_uncertain;
  if (!totalOf(outcome.done)) return isDoubtful || outcome.undo ? "The outcome is unknown" : "Nothing was written";
  const parts = tally(action, outcome.done).map(([verb, done], index) => {
    const [, left] = tally(action, outcome.left ?? {})[index];
    return done + left > 0 && `${verb} ${left ? `${count(done)} of ` : ""}${plural(done + left, "key")}`;
  });
  const text = parts.filter(Boolean).join(", and ") + (isDoubtful ? ", and possibly more" : "");
  return text[0].toUpperCase() + text.slice(1);
}

// Return [verb, number of keys] for each effect of an action. A renamed key counts once.
function tally({ kind, move }, { added = 0, changed = 0, removed = 0 }) {
  if (kind === "copy") return [move ? ["renamed", removed] : ["copied", added + changed]];
  return [["restored", added + changed], ["deleted", removed]];
}

function undoAdvice({ command }) {
  const text = 'Until these revisions are compacted, you can undo all of this with "Undo an action", or with this command:';
  return [h("p", { class: "muted" }, text), h("pre", { class: "value command" }, visible(command))];
}

function caveat(text) {
  return notice("warn", "The undo has a limit", h("p", {}, visible(text)));
}

function namesOf({ names }) {
  return names.map((each, index) => [index ? " and " : [], each ? name(each) : "all keys"]);
}

function changeView(change, index) {
  const [before, after] = change.leases;
  const lease = {
    added: after && `It gets the lease ${after}.`,
    changed: before !== after && `The lease changes from ${before || "none"} to ${after || "none"}.`,
  }[change.kind];
  const summary = h("summary", {}, kindBadge(change.kind, VERBS[change.kind]), name(change.key));
  const content = h("div", {}, lease && h("p", { class: "muted" }, lease), diffView(change));
  return h("details", { open: index < CHANGES_OPEN }, summary, content);
}

function firstKeys(total, keys) {
  return h("p", {}, keys.map((key, index) => [index > 0 && ", ", name(key)]), total > keys.length && ", \u2026");
}

function skipped(action, plan, revise) {
  const keys = firstKeys(plan.skipped, plan.skipped_keys);
  const heading = `Skipping ${plural(plan.skipped, "key")}`;
  if (action.kind === "copy") return notice("warn", `${heading} with another value or lease`, keys);
  return notice("warn", `${heading} whose lease has ended`, keys, button("Restore without a lease", () => revise({ leases: "detach" })));
}

function detached(plan, revise) {
  const heading = `${plural(plan.detached, "key")} whose lease has ended will never expire`;
  return notice("warn", heading, button("Skip such keys", () => revise({ leases: "skip" })));
}
