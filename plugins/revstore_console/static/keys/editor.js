// The form that creates or edits a key. It saves only over the revision that it shows.

import { call } from "../api.js";
import { decode, fromBase64, toBase64 } from "../bytes.js";
import { fill, h } from "../dom.js";
import { count, size } from "../format.js";
import { guardLeaving, mayLeave } from "../router.js";
import { visible } from "../text.js";
import { button } from "../widgets/parts.js";
import { failure, notice, objection } from "../widgets/states.js";
import { notationFor, NOTATIONS } from "./draft.js";
import { isJson, jsonProblem } from "./json.js";
import { valueViewer } from "./value.js";

// A text field with more than this makes typing slow.
const EDIT_BYTES_MAX = 256 * 1024;

// A `modRevision` of "0" creates a key, and `key` is then only a suggestion.
export function editor({ key, bytes, modRevision, signal, onSaved, onCancel }) {
  const keyField = h("input", { id: "new-key", value: key, required: true, spellcheck: "false", autocomplete: "off" });
  const value = valueField(bytes);
  const message = h("div");
  const submit = h("button", { class: "primary" }, "Save");
  let isDirty = false;
  keyField.setSelectionRange(key.length, key.length);
  guardLeaving(() => isDirty && !signal.aborted);

  // Save, unless that would replace valid JSON with something else.
  function checkAndSave(expected, replaced) {
    const text = decode(value.bytes());
    const problem = isJson(decode(replaced) ?? "") && (text === null ? "It is not UTF-8." : jsonProblem(text));
    if (!problem) return save(expected);
    const detail = [h("p", {}, "The stored value is valid JSON. Nothing was saved."), h("p", { class: "muted" }, visible(problem))];
    fill(message, notice("warn", "This is not valid JSON", detail, button("Save anyway", () => save(expected))));
    message.scrollIntoView({ block: "nearest" });
  }

  async function save(expected, check = true) {
    const target = modRevision === "0" ? keyField.value : key;
    submit.disabled = true;
    try {
      await call("put", { key: target, value: toBase64(value.bytes()), mod_revision: expected, check }, signal);
      isDirty = false;
      onSaved(target);
    } catch (error) {
      if (signal.aborted) return;
      if (error.kind === "objection") return showObjection(error.message, expected);
      fill(message, failure(error));
      if (error.kind === "conflict") await showConflict(target).catch(() => null);
    } finally {
      submit.disabled = false;
    }
  }

  function showObjection(text, expected) {
    fill(message, objection(`${text}\nNothing was saved.`, button("Save anyway", () => save(expected, false))));
    message.scrollIntoView({ block: "nearest" });
    // The consent is only for the key and the value that were checked.
    submit.form.addEventListener("input", () => fill(message), { once: true });
  }

  async function showConflict(target, viewing = { reveal: false }) {
    const read = async (reveal) => (await call("key", { key: target, reveal }, signal)).pair;
    const pair = await read(viewing.reveal);
    const onReveal = (reveal) => showConflict(target, { ...viewing, reveal }).catch(() => null);
    const theirs = pair?.value ? fromBase64(pair.value) : bytes;
    const state = pair ? `was written at revision ${count(pair.mod_revision)}, with the value below` : "has been deleted";
    const overwrite = button(pair ? "Overwrite it" : "Create it again", () => checkAndSave(pair?.mod_revision ?? "0", theirs));
    fill(
      message,
      notice("bad", "Not saved", h("p", {}, `The key ${state}. Your text is kept.`), overwrite),
      pair && valueViewer(pair, viewing, { onReveal, fetchWhole: () => read(true).catch(() => null) }),
    );
    keyField.addEventListener("input", () => fill(message), { once: true });
  }

  function onsubmit(event) {
    event.preventDefault();
    checkAndSave(modRevision, bytes);
  }

  return h(
    "form",
    { class: "editor", onsubmit, oninput: () => (isDirty = true) },
    modRevision === "0" && [h("label", { for: "new-key" }, "Key"), keyField],
    value.element,
    h("div", { class: "controls" }, submit, button("Cancel", () => mayLeave() && onCancel())),
    message,
  );
}

// Return {element, bytes()} for a value that is typed, or read from a file.
function valueField(initial) {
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
      help.textContent = `That notation cannot hold these bytes. ${NOTATIONS[notation].help}`;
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
