// The form that creates or edits a key. It saves only over a revision that it has shown.

import { call } from "../api.js";
import { decode, fromBase64, toBase64 } from "../bytes.js";
import { fill, h } from "../dom.js";
import { count, size } from "../format.js";
import { guardLeaving, mayLeave } from "../router.js";
import { visible } from "../text.js";
import { button } from "../widgets/parts.js";
import { announce, failure, notice, objection } from "../widgets/states.js";
import { notationFor, NOTATIONS } from "./draft.js";
import { isJson, jsonProblem } from "./json.js";
import { valueViewer } from "./value.js";

// A text field with more than this makes typing slow.
const EDIT_BYTES_MAX = 256 * 1024;

// A `modRevision` of "0" creates a key, and `key` is then only a suggestion.
// `onWrite()` follows each save, and `onSaved(key)` only one that leaves nothing unsaved.
export function editor({ key, bytes, modRevision, lease = "", signal, onWrite, onSaved, onCancel }) {
  const keyField = h("input", { id: "new-key", value: key, required: true, spellcheck: "false", autocomplete: "off" });
  const message = h("div", { class: "message" });
  const value = valueField(bytes, (text) => announce(message, notice("warn", text)));
  // A basis is the state that a save replaces: {revision, bytes}, and for a deleted key its `lease`.
  const opened = { revision: modRevision, bytes };
  // The bases that this form's own saves have left, by key.
  const saved = new Map();
  // The last conflict: {basis, refused}, with the value that the form had when it was shown.
  let conflict = null;
  let [isDirty, isSaving] = [false, false];
  const submit = h("button", { class: "primary" }, "Save");
  const typedKey = () => (modRevision === "0" ? keyField.value : key);
  const typedValue = () => toBase64(value.bytes());
  keyField.setSelectionRange(key.length, key.length);
  keyField.addEventListener("input", forgetConflict);
  guardLeaving(() => isDirty && form.isConnected && !signal.aborted);

  function forgetConflict() {
    [conflict, lease] = [null, ""];
    fill(message);
  }

  // Save, unless that would replace valid JSON with something else.
  function checkAndSave(basis) {
    const text = decode(value.bytes());
    const problem = isJson(decode(basis.bytes) ?? "") && (text === null ? "It is not UTF-8." : jsonProblem(text));
    if (!problem) return save(basis);
    const detail = [h("p", {}, "The stored value is valid JSON. Nothing was saved."), h("p", { class: "muted" }, visible(problem))];
    announce(message, notice("warn", "This is not valid JSON", detail, button("Save anyway", () => save(basis))));
  }

  // The user can go on typing meanwhile, so the response may be about another key or value.
  async function save(basis, check = true) {
    if (isSaving) return;
    const query = { key: typedKey(), value: typedValue(), mod_revision: basis.revision, lease: basis.lease, check };
    const isOutdated = () => typedKey() !== query.key || typedValue() !== query.value;
    submit.ariaBusy = isSaving = true;
    try {
      const { revision } = await call("put", query, signal);
      onWrite();
      if (!form.isConnected) return;
      if (isOutdated()) return keepEditing(query, revision);
      isDirty = false;
      onSaved(query.key);
    } catch (error) {
      if (signal.aborted) return;
      if (error.kind === "objection") return showObjection(error.message, basis, isOutdated());
      conflict = null;
      announce(message, failure(error));
      if (error.kind === "conflict") await showConflict(query.key).catch(() => null);
    } finally {
      submit.ariaBusy = isSaving = false;
    }
  }

  function keepEditing(query, revision) {
    saved.set(query.key, { revision, bytes: fromBase64(query.value) });
    [conflict, isDirty] = [null, true];
    const detail = h("p", {}, "What you have changed since you pressed Save is kept here, and is not saved yet.");
    announce(message, notice("info", `Saved at revision ${count(revision)}`, detail));
  }

  function showObjection(text, basis, isOutdated) {
    // The consent is only for the key and the value that were checked.
    announce(message, objection(`${text}\nNothing was saved.`, !isOutdated && button("Save anyway", () => save(basis, false))));
    form.addEventListener("input", () => fill(message), { once: true });
  }

  async function showConflict(target, viewing = { reveal: false }) {
    const read = async (reveal) => (await call("key", { key: target, reveal }, signal)).pair;
    const pair = await read(viewing.reveal);
    if (target !== typedKey()) return;
    if (!pair) return showDeletion();
    const basis = { revision: pair.mod_revision, bytes: pair.value ? fromBase64(pair.value) : bytes };
    const onReveal = (reveal) => showConflict(target, { ...viewing, reveal }).catch(() => null);
    const state = `The key was written at revision ${count(pair.mod_revision)}, with the value below.`;
    const expiry = pair.lease !== lease && (pair.lease ? ` It has the lease ${pair.lease}.` : " It has lost its lease, and will never expire.");
    const advice = h("p", {}, state, expiry, " Your text is kept: merge the two, and save again.");
    // What was typed before the other value appeared is no merge with it.
    [conflict, lease] = [{ basis, refused: typedValue() }, pair.lease];
    announce(
      message,
      notice("bad", "Not saved", advice, button("Overwrite it", () => checkAndSave(basis))),
      valueViewer(pair, viewing, { onReveal, fetchWhole: () => read(true).catch(() => null) }),
    );
  }

  async function showDeletion() {
    const hasEnded = Boolean(lease) && (await call("lease", { id: lease }, signal)).ttl_s < 0;
    const basis = { revision: "0", bytes, lease: lease && !hasEnded ? lease : undefined };
    const expiry = hasEnded ? ` Its lease ${lease} has ended, so a new key would never expire.` : lease && ` A new key gets its lease ${lease}.`;
    const create = button(hasEnded ? "Create it without a lease" : "Create it again", () => checkAndSave(basis));
    // Only that button makes the key permanent, and never Save.
    conflict = hasEnded ? null : { basis, refused: typedValue() };
    announce(message, notice("bad", "Not saved", h("p", {}, "The key has been deleted.", expiry, " Your text is kept."), create));
  }

  function onsubmit(event) {
    event.preventDefault();
    // A second click on Save is no merge, and must not replace the other value.
    const isMerged = conflict && conflict.refused !== typedValue();
    checkAndSave(isMerged ? conflict.basis : (saved.get(typedKey()) ?? opened));
  }

  const form = h(
    "form",
    { class: "editor", onsubmit, oninput: () => (isDirty = true) },
    message,
    modRevision === "0" && [h("label", { for: "new-key" }, "Key"), keyField],
    value.element,
    h("div", { class: "controls submit" }, submit, button("Cancel", () => mayLeave() && onCancel())),
  );
  return form;
}

// Return {element, bytes()} for a value that is typed, or read from a file.
function valueField(initial, refuse) {
  const area = h("textarea", { id: "draft", rows: 14, spellcheck: "false", autocapitalize: "off" });
  const help = h("small");
  const options = Object.entries(NOTATIONS).map(([value, { label }]) => h("option", { value }, label));
  const select = h("select", { "aria-label": "Notation", onchange: convert }, options);
  const file = h("input", { type: "file", hidden: true, onchange: readFile });
  let [notation, large] = ["lf", null];
  const bytes = () => large ?? NOTATIONS[notation].toBytes(area.value);

  function set(value) {
    large = value.length > EDIT_BYTES_MAX ? value : null;
    area.hidden = select.hidden = Boolean(large);
    if (large) help.textContent = `This value of ${size(value.length)} is too large to edit here. Download it, and load the changed file.`;
    else use(notationFor(value), value);
  }

  function use(name, value) {
    notation = select.value = name;
    area.value = NOTATIONS[name].toText(value);
    help.textContent = NOTATIONS[name].help;
  }

  function convert() {
    const [wanted, value] = [select.value, bytes()];
    // Between the two kinds of text, the text stays and the line endings change.
    if (wanted !== "escaped" && notation !== "escaped") {
      notation = wanted;
      help.textContent = NOTATIONS[wanted].help;
    } else if (NOTATIONS[wanted].toText(value) !== null) use(wanted, value);
    else {
      select.value = notation;
      refuse("That notation cannot hold these bytes");
    }
  }

  async function readFile() {
    if (file.files.length) set(new Uint8Array(await file.files[0].arrayBuffer()));
    file.value = "";
  }

  set(initial);
  const controls = h("div", { class: "controls" }, select, button("Load a file", () => file.click()), file);
  return { bytes, element: [h("div", { class: "toolbar" }, h("label", { for: "draft" }, "Value"), controls), area, help] };
}
