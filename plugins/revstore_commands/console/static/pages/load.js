// The Load page: `ctl top` and `ctl clients`.

import { stream } from "../api.js";
import { fill, h } from "../dom.js";
import { count, duration, rate, size } from "../format.js";
import { refresh } from "../refresh.js";
import { go, href } from "../router.js";
import { latestOnly, repeat } from "../tasks.js";
import { name, visible } from "../text.js";
import { badge, button, card, choice, heading, meter, table, tiles } from "../widgets/parts.js";
import { empty, failure, loading, notice } from "../widgets/states.js";
import { connections } from "./connections.js";

const GROUPS = { keys: "Keys", prefixes: "Prefixes", clients: "Clients", methods: "Methods" };
const ORDERS = { share: "Largest share", calls: "Calls", bytes: "Bytes", seconds: "Time" };
const DEPTHS = { 1: "1", 2: "2", 3: "3", 4: "4" };
const MEASURES = {
  calls: (load) => load.calls,
  bytes: (load) => load.request_bytes + load.response_bytes,
  seconds: (load) => load.seconds,
};

export function loadPage(root, { params, session, signal }) {
  const summary = h("div", { class: "stack" }, loading("Sampling requests"));
  const [controls, rows, details] = [h("div", { class: "toolbar" }), h("div"), h("div", { class: "stack" })];
  const clients = h("div");
  const content = h("div", { class: "stack", hidden: true }, card("Heaviest", "per second", controls, rows), clients, details);
  const nextSignal = latestOnly(signal);
  let [report, isPaused, by, order, depth] = [null, false, "", "", ""];
  const pause = button("Pause", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume" : "Pause";
  });
  fill(root, heading("Load", "The members sample requests only while this page is open.", pause), summary, content);

  function draw() {
    if (!report) return;
    content.hidden = pause.hidden = false;
    // Only now: a server that cannot report its load cannot list its clients either.
    if (!clients.firstChild) fill(clients, connections({ session, signal, isPaused: () => isPaused }));
    refresh(summary, missingMembers(report), overview(report), watchers(report.watchers));
    refresh(rows, heaviest(report, by, order));
    refresh(details, slowest(report.slowest));
  }

  function update(next) {
    const valid = (choices, value, fallback) => (Object.hasOwn(choices, value) ? value : fallback);
    const before = depth;
    by = valid(GROUPS, next.by, "keys");
    order = valid(ORDERS, next.order, "share");
    depth = valid(DEPTHS, next.depth, "2");
    if (depth !== before) repeat(nextSignal(), 1000, follow, fail);
    const setting = (label, choices, field, value) =>
      choice(label, choices, value, (chosen) => go("load", { by, order, depth, [field]: chosen }));
    const labeled = (label, ...rest) => h("span", { class: "controls muted" }, label, setting(label, ...rest));
    refresh(
      controls,
      setting("Group by", GROUPS, "by", by),
      by === "prefixes" && labeled("Depth", DEPTHS, "depth", depth),
      labeled("Sort by", ORDERS, "order", order),
    );
    draw();
  }

  async function follow(round) {
    for await (const each of stream("activity", { depth }, round)) {
      if (isPaused) continue;
      report = each;
      draw();
    }
  }

  function fail(error) {
    [report, content.hidden, pause.hidden] = [null, true, !isPaused];
    refresh(summary, failure(error), error.kind === "unsupported" && alternatives());
  }

  update(params);
  return update;
}

function alternatives() {
  const link = (page, text) => h("a", { href: href(page) }, text);
  return empty(
    "Other ways to find the load",
    link("cluster", "Cluster"), " plots the request rates, ",
    link("space", "Space"), " lists the most rewritten keys, and ",
    link("keys", "Keys"), " shows writes as they happen.",
  );
}

function missingMembers({ members }) {
  const missing = (member) =>
    notice("warn", [name(member.name || member.endpoint), " is not included"], h("p", {}, visible(member.error)));
  return members.filter((member) => member.error).map(missing);
}

function overview({ total, watchers: lagging }) {
  return tiles(
    ["Calls", `${rate(total.calls)}/s`],
    ["Errors", `${rate(total.errors)}/s`],
    ["Received", `${size(total.request_bytes)}/s`],
    ["Sent", `${size(total.response_bytes)}/s`],
    ["Mean latency", latency(total)],
    ["Lagging watchers", h("span", { class: lagging.length > 0 && "state warn" }, count(lagging.length))],
  );
}

function heaviest(report, by, order) {
  if (!report[by].length) return empty("No requests", "The cluster was idle in the last interval.");
  const share = (measure, row) => measure(row) / (measure(report.total) || 1);
  const withBar = (measure, format) => (row) => [format(measure(row)), meter([share(measure, row), "live"])];
  const isRequest = by === "keys" || by === "prefixes";
  const columns = [
    { keys: ["Key or range", target, "wide"], prefixes: ["Prefix", prefix, "wide"] }[by] ??
      [by === "clients" ? "Client" : "Method", (row) => name(row.label), "wide"],
    by === "keys" && ["Method", (row) => badge(name(row.method)), "whole"],
    isRequest && ["Main client", client, "whole"],
    ["Calls", withBar(MEASURES.calls, rate), "number share"],
    ["Bytes", withBar(MEASURES.bytes, size), "number share"],
    ["Time", withBar(MEASURES.seconds, duration), "number share"],
    ["Latency", latency, "number"],
  ];
  const measure = MEASURES[order];
  const sorted = measure ? report[by].toSorted((a, b) => measure(b) - measure(a)) : report[by];
  return table(columns.filter(Boolean), sorted, (row) => [row.label, row.method]);
}

function watchers(lagging) {
  const columns = [
    ["Key or range", target, "wide"],
    ["State", (row) => badge(row.state, "warn"), "whole"],
    ["Client", client, "whole"],
    ["Member", (row) => name(row.member), "whole"],
    ["Revisions behind", (row) => count(row.revisions_behind), "number"],
  ];
  return lagging.length > 0 && card("Lagging watchers", "furthest behind first", table(columns, lagging, (row) => [row.member, row.address, row.label]));
}

function slowest(requests) {
  const columns = [
    ["Key or range", (row) => [target(row), row.error && h("small", {}, name(row.error))], "wide"],
    ["Method", (row) => badge(name(row.method)), "whole"],
    ["Client", client, "whole"],
    ["Duration", (row) => duration(row.seconds), "number"],
    ["Bytes", (row) => size(MEASURES.bytes(row)), "number"],
    ["When", (row) => `${Math.round(row.age_s)} s ago`, "number"],
  ];
  const content = requests.length ? table(columns, requests.slice(0, 10), (row) => [row.address, row.label, row.seconds]) : empty("None yet");
  return card("Slowest requests", "of the last minute", content);
}

function target({ key, range_end: end, label }) {
  if (!key || (end && !label.endsWith("*"))) return name(label);
  return h("a", { href: href("keys", end ? { prefix: key } : { key }) }, name(label));
}

function prefix({ key, label }) {
  return h("a", { href: href("keys", { prefix: key }) }, name(label));
}

function client({ user, address }) {
  return name(user ? `${user}@${address}` : address);
}

function latency({ calls, seconds }) {
  return calls ? duration(seconds / calls) : "\u2013";
}
