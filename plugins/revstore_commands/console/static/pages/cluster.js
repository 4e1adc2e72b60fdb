// The Cluster page: health, members and live plots.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { ago, count, duration, percent, plural, rate, size } from "../format.js";
import { refresh } from "../refresh.js";
import { repeat } from "../tasks.js";
import { name, visible } from "../text.js";
import { badge, card, heading, meter, table, tiles } from "../widgets/parts.js";
import { plot } from "../widgets/plot.js";
import { failure, loading, notice } from "../widgets/states.js";

const POLL_MS = 1000;
const NO_METRICS = "No member serves these metrics on its client URL";
const ALARMS = {
  NOSPACE:
    "Writes are rejected. See Space for what fills the store; then compact. " +
    "If the alarm stays, run 'revstore ctl alarm disarm'.",
  CORRUPT: "The member's data differs from that of the others, or is damaged.",
};

export function clusterPage(root, { signal }) {
  const problem = h("div");
  const summary = h("div", { class: "stack" }, loading("Contacting the members"));
  const plots = makePlots(signal);
  const grid = h("div", { class: "grid", hidden: true }, plots.map((each) => each.element));
  const content = h("div", { class: "stack" }, summary, grid);
  fill(root, heading("Cluster", "Members, health, rates and latency."), problem, content);

  async function poll(round) {
    const cluster = await call("cluster", {}, round);
    fill(problem);
    content.hidden = grid.hidden = false;
    refresh(summary, warnings(cluster), overview(cluster), members(cluster.members));
    const series = seriesOf(cluster.members);
    plots.forEach((each, index) => each.update(cluster.points, series[index]));
  }

  repeat(signal, POLL_MS, poll, (error) => {
    content.hidden = true;
    refresh(problem, failure(error));
  });
}

function makePlots(signal) {
  const traffic = (bytes) => `${size(bytes)}/s`;
  return [
    { title: "Requests", aside: "per second", format: rate, missing: NO_METRICS },
    { title: "Read latency", aside: "a linearizable read", format: duration, missing: "No read has succeeded" },
    { title: "Client traffic", format: traffic, base: 1024, missing: NO_METRICS },
    { title: "Disk latency", aside: "99th percentile, slowest member", format: duration, missing: "No disk write has been reported" },
  ].map((options) => plot(options, signal));
}

function seriesOf(all) {
  const fields = (labels) =>
    Object.entries(labels).map(([field, label]) => [label, (point) => point[field]]);
  return [
    fields({ reads: "Ranges", writes: "Puts and deletes", transactions: "Transactions" }),
    all.map((member) => [name(member.name || member.id), (point) => point.read_s[member.id]]),
    fields({ sent: "Sent", received: "Received" }),
    fields({ fsync: "Log sync", commit: "Backend commit" }),
  ];
}

function warnings({ alarms, members: all }) {
  const nameOf = (id) => name(all.find((member) => member.id === id)?.name || id);
  const alarm = ({ kind, member }) =>
    notice("bad", [`Alarm ${kind} on `, nameOf(member)], h("p", {}, ALARMS[kind]));
  const problems = (member) =>
    [
      member.error && [member.error.message, member.error.hint].filter(Boolean).join("; "),
      member.damaged && "Its data is damaged, and the repair has not finished.",
      member.stalled && "Its storage has stalled.",
      ...(member.problems ?? []),
    ].filter(Boolean);
  const trouble = (member) =>
    problems(member).length > 0 &&
    notice(
      "warn",
      [nameOf(member.id), member.error ? " did not report its status" : " reports a problem"],
      problems(member).map((text) => h("p", {}, visible(text))),
    );
  return [alarms.map(alarm), all.map(trouble)];
}

function overview(cluster) {
  const up = cluster.members.filter((member) => !member.error);
  const reported = (field) => up.map((member) => member[field]).filter(Number.isFinite);
  const sum = (field) => reported(field).reduce((total, each) => total + each, 0);
  const known = (field, text) => (reported(field).length ? text() : "\u2013");
  const largest = (field) => Math.max(...reported(field));
  const [state, tone] = health(cluster, up);
  const slow = sum("slow_watchers");
  return tiles(
    ["Health", h("span", { class: `state ${tone}` }, state), `${up.length} of ${cluster.members.length} responding`],
    ["Revision", cluster.revision ? count(cluster.revision) : "\u2013", cluster.term && `term ${cluster.term}`],
    ["Keys", known("keys", () => count(largest("keys")))],
    ["Size", known("size", () => size(largest("size"))), "largest member"],
    ["Watchers", known("watchers", () => count(sum("watchers"))), slow > 0 && h("a", { href: "#/load" }, `${count(slow)} lagging`)],
    ["Alarms", up.length ? count(cluster.alarms.length) : "\u2013"],
  );
}

function health({ alarms, members: all, is_archive_failing: isArchiveFailing }, up) {
  if (all.every((member) => member.error?.kind === "denied")) return ["Unknown", "warn"];
  if (!up.length) return ["Unreachable", "bad"];
  if (!up.some((member) => member.has_leader)) return ["No leader", "bad"];
  if (alarms.length) return ["Alarm", "bad"];
  const isTroubled = (each) => each.error || each.damaged || each.stalled || each.problems.length;
  return isArchiveFailing || all.some(isTroubled) ? ["Degraded", "warn"] : ["Healthy", "good"];
}

function members(all) {
  const ifUp = (cell) => (member) => (member.error ? muted("\u2013") : cell(member));
  const columns = [
    ["Member", (member) => lines(h("b", {}, name(member.name || "not started")), name(member.url || member.id))],
    ["Role", role],
    ["Backend", ifUp(backend)],
    ["Lag", ifUp((member) => lines(count(member.lag), "entries"))],
    ["Size and quota", ifUp(quota)],
    ["Scrub", ifUp(revstoreOnly(scrub))],
    ["Archive", ifUp(revstoreOnly(archive))],
  ];
  const element = card("Members", "", table(columns, all, ({ id }) => id));
  element.classList.add("members");
  return element;
}

function role(member) {
  if (member.error?.kind === "denied") return badge("Unknown");
  if (member.error) return badge("Unreachable", "bad");
  const roles = { leader: ["Leader", "accent"], follower: ["Follower"], learner: ["Learner"] };
  return badge(...roles[member.role]);
}

function backend({ build, version, has_metrics }) {
  if (build) return lines(name(build.backend), name(`${build.consensus}, ${build.version}`));
  return lines(has_metrics ? "bbolt" : "unknown", name(`${has_metrics ? "etcd" : "API"} ${version}`));
}

function quota({ size: bytes, size_in_use: inUse, quota: limit, quota_used: used, build, has_metrics }) {
  const files = `${size(bytes)} on disk, ${size(inUse)} in use`;
  // revstore reports what it counts only in its metrics. etcd counts its file.
  const counted = build ? used : has_metrics ? bytes : null;
  if (!limit) return lines(size(bytes), `${size(inUse)} in use`);
  if (counted === null) return lines(`quota ${size(limit)}`, files);
  const bar = meter([counted / limit, counted > 0.8 * limit ? "bad" : "live"]);
  return lines([`${size(counted)} of ${size(limit)} (${percent(counted / limit)})`, bar], files);
}

function revstoreOnly(cell) {
  return (member) => {
    if (member.build) return cell(member);
    return muted(member.has_metrics ? "not in etcd" : "no metrics");
  };
}

function scrub({ damaged, scrub_completed_at: completed, scrub_progress: progress }) {
  if (damaged) return badge("Damaged", "bad");
  if (completed === null) return muted("off");
  const isRunning = progress > 0 && progress < 1;
  if (isRunning) return lines(`${percent(progress)} verified`, completed ? `last ${ago(completed)}` : "first pass");
  return completed ? lines("Verified", ago(completed)) : muted("not run yet");
}

function archive(member) {
  if (member.archive_lag_s === null) return muted("off");
  const gaps = member.archive_gaps > 0 && badge(plural(member.archive_gaps, "gap"), "bad");
  if (member.role !== "leader" && member.archive_lag_s > 0) return badge("The leader is not archiving", "bad");
  if (member.role !== "leader") return gaps || muted("standby");
  const base = member.archive_base_at ? `base ${ago(member.archive_base_at)}` : "no base backup yet";
  const failures = member.archive_failures > 0 && plural(member.archive_failures, "failure");
  const revision = member.archive_revision > 0 && `restores revision ${count(member.archive_revision)}`;
  return lines([archiveState(member), gaps && " ", gaps], [revision, base, failures].filter(Boolean).join(", "));
}

function archiveState({ archive_revision: revision, archive_lag_s: lag, archive_failures: failures, archive_gaps: gaps }) {
  if (revision !== 0) return lag ? `${duration(lag)} behind` : "Up to date";
  // Every start and every new leader begins without a proved revision.
  const state = failures || gaps ? badge("Not restorable", "bad") : badge("Not verified yet", "warn");
  return [state, lag > 0 && ` for ${duration(lag)}`];
}

function lines(first, second) {
  return h("div", {}, first, h("small", {}, second));
}

function muted(text) {
  return h("span", { class: "muted" }, text);
}
