// Loading, empty and error states.

import { ApiError } from "../api.js";
import { fill, h } from "../dom.js";
import { visible } from "../text.js";

const HEADINGS = {
  token: "This browser is not signed in",
  offline: "The console is not responding",
  unreachable: "The cluster is unreachable",
  denied: "Permission denied",
  compacted: "This revision has been compacted",
  future: "This revision does not exist yet",
  unsupported: "Not available from this server",
  conflict: "Nothing was changed",
  exists: "The destination is taken",
  unknown: "The outcome is unknown",
  invalid: "Invalid input",
};

export function loading(text = "Loading") {
  return h("p", { class: "loading", role: "status" }, text);
}

export function empty(heading, ...text) {
  return h("div", { class: "empty" }, h("strong", {}, heading), h("p", {}, text));
}

export function notice(tone, heading, ...content) {
  const role = tone === "bad" ? "alert" : "status";
  return h("div", { class: `notice ${tone}`, role }, h("strong", {}, heading), content);
}

export function failure(error, retry) {
  if (!(error instanceof ApiError)) throw error;
  return notice(
    error.kind === "unsupported" ? "info" : "bad",
    HEADINGS[error.kind] ?? "The request failed",
    h("p", {}, visible(error.message)),
    error.hint && h("p", { class: "muted" }, error.hint),
    retry && h("button", { type: "button", onclick: retry }, "Try again"),
  );
}

// Fill an element with the response to a click, and scroll to it: it may be far from the button.
export function announce(element, ...content) {
  fill(element, content);
  element.firstElementChild?.scrollIntoView({ block: "nearest" });
}

// Fill an element with the result of `load()`, or with the reason that there is none.
export async function show(element, signal, load) {
  fill(element, loading());
  try {
    const content = await load();
    if (!signal.aborted) fill(element, content);
  } catch (error) {
    if (!signal.aborted) announce(element, failure(error, () => show(element, signal, load)));
  }
}

export function objection(text, ...actions) {
  const lines = text.split("\n").map((line) => h("p", {}, visible(line)));
  return notice("bad", "This may do harm", lines, ...actions);
}
