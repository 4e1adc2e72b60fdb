// The buttons that start an action.

import { h } from "../dom.js";
import { button } from "../widgets/parts.js";
import { startAction } from "./action.js";

export function restoreButton(label, name, revision, place, isPrefix = false) {
  const action = { kind: "revert", names: [name], is_prefix: isPrefix, to_revision: revision };
  return button(label, () => startHere(action, () => place.go({ rev: "" })));
}

export function copyButtons(source, isPrefix, place) {
  const follow = ({ destination }) => place.go(isPrefix ? { prefix: destination, q: "", key: "" } : { key: destination });
  const start = (move) => () => startHere({ kind: "copy", source, is_prefix: isPrefix, move }, (done) => move && follow(done));
  const noun = isPrefix ? " folder" : "";
  return [button(`Copy${noun}`, start(false)), button(`Rename${noun}`, start(true))];
}

// Return the buttons for the folder that the page has in focus.
export function folderButtons(place) {
  const { prefix = "", rev = "" } = place.get();
  if (rev) return restoreButton(`Restore ${prefix ? "this folder" : "all keys"} to this revision`, prefix, rev, place, true);
  if (!prefix) return h("small", {}, "Focus on a folder to copy, rename or delete it.");
  const remove = () => startAction({ kind: "delete", prefix });
  return [copyButtons(prefix, true, place), button("Delete folder", remove, { class: "danger" })];
}

// Start an action, and then show its result, unless the user has gone elsewhere.
function startHere(action, showResult) {
  const { hash } = location;
  startAction(action, (done) => location.hash === hash && showResult(done));
}
