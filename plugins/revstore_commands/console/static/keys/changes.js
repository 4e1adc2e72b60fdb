// The changes under a prefix: as they happen, or since an earlier revision.

import { WRITTEN } from "../actions/action.js";
import { call, stream } from "../api.js";
import { h } from "../dom.js";
import { clock, count, plural, size } from "../format.js";
import { refresh } from "../refresh.js";
import { isTransient, repeat } from "../tasks.js";
import { name } from "../text.js";
import { badge, button, card, table } from "../widgets/parts.js";
import { empty, failure, loading, show } from "../widgets/states.js";
import { differenceButton, kindBadge } from "./difference.js";

const ROWS_MAX = 100;
const POLL_MS = 5000;

// `onReport` receives {events, hasGap, hasMissed}. After a gap, any key may have changed;
// `hasMissed` means that some have.
export function liveChanges(place, signal, onReport) {
  const content = h("div", { class: "feed" }, loading("Starting a watch"));
  let [rows, rowCount, isPaused, isPartial] = [[], 0, false, false];
  const pause = button("Pause", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume" : "Pause";
    draw();
  });
  const link = (key) => h("a", { href: place.href({ key }) }, name(key));
  const columns = [
    ["Time", (row) => clock(row.time), "whole muted optional"],
    ["Change", (row) => (row.gap ? badge("gap", "warn") : kindOf(row)), "whole"],
    ["Key", (row) => row.gap ?? [link(row.key), row.times > 1 && h("span", { class: "muted" }, ` \u00d7${count(row.times)}`)], "wide"],
    ["Size", (row) => row.type === "put" && size(row.size), "number optional"],
    ["Revision", (row) => !row.gap && count(row.mod_revision), "number"],
    ["", (row) => !row.gap && differenceButton(row.key, row.since, row.mod_revision), "action"],
  ];

  function draw() {
    const none = empty("No changes yet", "Writes appear here as they happen. Select a key to see its value and history.");
    refresh(content, isPartial && partial(), rows.length ? table(columns, rows, ({ id }) => id, { isLog: true }) : none);
  }

  async function follow(round) {
    let isFirst = true;
    for await (const report of stream("watch", { prefix: place.get().prefix ?? "" }, round)) {
      const added = [
        report.flooded && { gap: "Too many changes to follow; skipping ahead" },
        ...report.events.toReversed().map((event) => ({ ...event, since: revisionBefore(event) })),
        report.omitted > 0 && { gap: `${plural(report.omitted, "change")} not shown` },
        isFirst && rows.length > 0 && !rows[0].gap && { gap: "The watch was interrupted" },
      ].filter(Boolean);
      const time = Date.now() / 1000;
      rows = joinRepeats([...added.map((row) => ({ ...row, id: ++rowCount, time, times: 1 })), ...rows]).slice(0, ROWS_MAX);
      isPartial = report.is_partial ?? isPartial;
      if (isFirst || (added.length && !isPaused)) draw();
      const hasMissed = report.flooded || report.omitted > 0;
      onReport({ events: report.events, hasGap: isFirst || hasMissed, hasMissed });
      isFirst = false;
    }
  }

  function onError(error) {
    refresh(content, failure(error));
    // Without a watch, the lists are polled.
    if (!isTransient(error)) repeat(signal, POLL_MS, () => onReport({ events: [], hasGap: true }));
  }

  repeat(signal, 1000, follow, onError);
  return card("Live changes", pause, content);
}

export function differences(place, signal) {
  const { prefix = "", rev: revision } = place.get();
  const content = h("div", { class: "feed" });
  const link = ({ key, kind }) => {
    const changes = kind === "removed" ? { key } : { key, rev: "", tab: "history" };
    return h("a", { href: place.href(changes) }, name(key));
  };
  const reload = () => show(content, signal, load);

  async function load() {
    const { keys, more, current } = await call("differences", { prefix, revision }, signal);
    if (!keys.length) return empty("No differences", `These keys are the same at revision ${count(current)}.`);
    const columns = [
      ["Change", ({ kind }) => kindBadge(kind), "whole"],
      ["Key", link, "wide"],
      ["", ({ key }) => differenceButton(key, revision, current), "action"],
    ];
    const rest = more && ` Only the first ${keys.length} are listed; 'revstore ctl diff' prints all.`;
    return [table(columns, keys), h("p", { class: "muted padded" }, `As of revision ${count(current)}.`, rest)];
  }

  document.addEventListener(WRITTEN, reload, { signal });
  reload();
  return card("Changed since this revision", button("Refresh", reload), content);
}

function partial() {
  return h("p", { class: "muted padded" }, "Only the keys that this user may read are shown.");
}

function revisionBefore({ version, mod_revision: revision }) {
  return version === "1" ? "0" : String(BigInt(revision) - 1n);
}

// Make one row of consecutive puts to the same key.
function joinRepeats(rows) {
  const joined = [];
  for (const row of rows) {
    const newer = joined.at(-1);
    const isRepeat = row.type === "put" && newer?.type === "put" && newer.key === row.key;
    if (isRepeat) Object.assign(newer, { id: row.id, times: newer.times + row.times, since: row.since });
    else joined.push(row);
  }
  return joined;
}

// Return a badge for a version of a key.
export function kindOf({ version }) {
  return kindBadge({ 0: "removed", 1: "added" }[version] ?? "changed");
}
