// The right pane of the Keys page: one key with its value or its history.

import { WRITTEN } from "../actions/action.js";
import { copyButtons, restoreButton } from "../actions/buttons.js";
import { call } from "../api.js";
import { fromBase64 } from "../bytes.js";
import { fill, h, hasSelection } from "../dom.js";
import { count, size } from "../format.js";
import { href, mayLeave } from "../router.js";
import { latestOnly } from "../tasks.js";
import { name } from "../text.js";
import { button } from "../widgets/parts.js";
import { announce, empty, failure, notice, objection, show } from "../widgets/states.js";
import { editor } from "./editor.js";
import { history } from "./history.js";
import { valueViewer } from "./value.js";

// Larger values are reloaded on request, not at each change.
const FOLLOW_BYTES_MAX = 64 * 1024;

export function keyDetail({ place, session, signal, onWrite }) {
  const { key, rev: revision = "0", tab } = place.get();
  const [message, body] = [h("div"), h("div", { class: "body" })];
  const viewing = { reveal: false };
  // A later load, or the editor, keeps a slow one from filling the body.
  const nextLoad = latestOnly(signal);
  let [pair, isEditing, isReading] = [null, false, false];
  // On the history tab: the newest revision that it shows, and the load that finds it.
  let [newestShown, loading] = ["0", null];
  const onNewest = (newest) => (newestShown = newest);

  const read = async () => (await call("key", { key, revision, reveal: viewing.reveal }, signal)).pair;

  function load() {
    isEditing = false;
    fill(message);
    const current = nextLoad();
    loading = show(body, current, async () => {
      if (tab === "history") return history(key, { place, session, signal, onNewest });
      const found = await read();
      current.throwIfAborted();
      pair = found;
      return describe();
    });
    return loading;
  }

  function describe() {
    if (!pair) {
      const when = revision === "0" ? "does not exist" : "did not exist at this revision";
      return empty(`This key ${when}`, "Its history may have earlier values.");
    }
    const changes = () => [
      button("Edit", edit, { class: "edit" }),
      copyButtons(key, false, place),
      button("Delete", remove, { class: "danger" }),
    ];
    const restore = () => restoreButton("Restore this version", key, revision, place);
    const actions = session.allow_writes && (revision === "0" ? changes() : restore());
    return [facts(pair, place), valueViewer(pair, viewing, { actions, onReveal, fetchWhole })];
  }

  async function onReveal(reveal) {
    viewing.reveal = reveal;
    await load();
    body.querySelector(".reveal")?.focus();
  }

  // Return the pair with its hidden parts, or null after showing why there is none.
  async function fetchWhole() {
    try {
      const whole = (await call("key", { key, revision, reveal: true }, signal)).pair;
      if (!whole && !isEditing) load();
      return whole;
    } catch (error) {
      if (!signal.aborted) announce(message, failure(error));
      return null;
    }
  }

  const reloadButton = () => button("Reload", () => mayLeave() && load());

  async function closeEditor() {
    await load();
    // The user may have moved on while the value was read.
    if (document.activeElement.contains(body)) body.querySelector(".edit")?.focus();
  }

  function edit() {
    if (pair.value !== null) return openEditor(pair);
    const proceed = button("Show them and edit", async () => openEditor(await fetchWhole()));
    announce(message, notice("info", "The editor shows the stored bytes, including the hidden fields", proceed));
    proceed.focus();
  }

  // The editor gets the stored bytes, and never the rendered text.
  function openEditor(stored) {
    if (!stored || isEditing) return;
    nextLoad();
    isEditing = true;
    fill(message);
    const bytes = fromBase64(stored.value);
    const { mod_revision: modRevision, lease } = stored;
    fill(body, editor({ key, bytes, modRevision, lease, signal, onWrite, onSaved: closeEditor, onCancel: closeEditor }));
    body.querySelector("textarea")?.focus();
  }

  function remove() {
    const query = { key, mod_revision: pair.mod_revision, check: true };
    if (confirm(`Delete ${key}?`)) sendDeletion(query);
  }

  async function sendDeletion(query) {
    try {
      await call("delete", query, signal);
      onWrite();
      if (!isEditing) return closeEditor();
      announce(message, notice("info", "The key has been deleted", h("p", {}, "Your text is kept.")));
    } catch (error) {
      if (signal.aborted) return;
      if (error.kind !== "objection") return announce(message, failure(error), reloadButton());
      const proceed = button("Delete anyway", () => sendDeletion({ ...query, check: false }));
      announce(message, objection(`${error.message}\nNothing was deleted.`, proceed));
    }
  }

  async function apply(report) {
    // An event can arrive after the history that includes it was requested.
    if (tab === "history") await loading;
    const isNews = (event) => BigInt(event.mod_revision) > BigInt(pair?.mod_revision ?? newestShown);
    let isChanged = report.events.some((event) => event.key === key && isNews(event));
    if (isEditing || isReading || !(isChanged || report.hasGap)) return;
    const isInUse = () => hasSelection(body) || body.matches(":has(:focus-visible)") || body.querySelector("pre")?.scrollTop;
    const offerReload = () => message.firstChild || fill(message, notice("info", "This key has changed", reloadButton()));
    if (tab === "history" || pair?.size > FOLLOW_BYTES_MAX || isInUse()) {
      // A gap may hide the key's deletion.
      if (!isChanged && pair) isChanged = (await call("missing", { keys: [key] }, signal).catch(() => null))?.keys.length > 0;
      if (isChanged && !isEditing) offerReload();
      return;
    }
    isReading = true;
    // After a failure the page keeps the value that it has, with its revision.
    const latest = await read().catch(() => pair);
    isReading = false;
    if (isEditing || latest?.mod_revision === pair?.mod_revision) return;
    if (isInUse()) return offerReload();
    pair = latest;
    fill(message);
    fill(body, describe());
  }

  const link = (value, text) =>
    h("a", { href: place.href({ tab: value }), "aria-current": (tab === "history") === Boolean(value) && "page" }, text);
  const tabs = h("nav", { class: "tabs", "aria-label": "Key" }, link("", "Value"), link("history", "History"));
  document.addEventListener(WRITTEN, () => isEditing || load(), { signal });
  load();
  return { element: frame(name(key), place, tabs, message, body), apply, isEditing: () => isEditing };
}

export function newKey({ place, signal, onWrite }) {
  const { key = "", prefix = "" } = place.get();
  const form = editor({
    key: key.slice(0, key.lastIndexOf("/") + 1) || prefix,
    bytes: new Uint8Array(),
    modRevision: "0",
    signal,
    onCancel: () => place.go({}),
    onWrite,
    onSaved: (created) => place.go({ key: created, tab: "" }),
  });
  return { element: frame("New key", place, h("div", { class: "body" }, form)), isEditing: () => true };
}

function frame(title, place, ...content) {
  const close = button("Close", () => place.go({ key: "", tab: "" }), { class: "quiet" });
  const header = h("header", {}, h("h2", {}, title), close);
  return h("section", { class: "card detail", "aria-label": "Selected key" }, header, content);
}

function facts(pair, place) {
  const fact = (label, value) => h("div", {}, h("dt", {}, label), h("dd", {}, value));
  const at = (rev) => h("a", { href: place.href({ rev }), title: "Show the store at this revision" }, count(rev));
  return h(
    "dl",
    { class: "facts" },
    fact("Size", size(pair.size)),
    fact("Version", count(pair.version)),
    fact("Created", at(pair.create_revision)),
    fact("Modified", at(pair.mod_revision)),
    fact("Lease", pair.lease ? h("a", { href: href("leases", { id: pair.lease }) }, name(pair.lease)) : "none"),
  );
}
