// The Load page's list of connections: `ctl clients`.

import { call, stream } from "../api.js";
import { fill, h } from "../dom.js";
import { count, plural, rate, wholeSeconds } from "../format.js";
import { refresh } from "../refresh.js";
import { repeat } from "../tasks.js";
import { name, visible } from "../text.js";
import { openDialog } from "../widgets/dialog.js";
import { badge, button, card, table } from "../widgets/parts.js";
import { failure, loading, notice } from "../widgets/states.js";

// Return an element that keeps itself up to date, unless `isPaused()`.
export function connections({ session, signal, isPaused }) {
  const element = h("div", {}, card("Connections", "", loading("Counting requests")));

  async function follow(round) {
    for await (const report of stream("clients", {}, round)) {
      if (!isPaused()) refresh(element, listing(report, session));
    }
  }

  repeat(signal, 1000, follow, (error) => refresh(element, card("Connections", "", failure(error))));
  return element;
}

function listing(report, session) {
  const columns = [
    ["User", user, "wide"],
    ["Address", (row) => name(row.address), "whole"],
    ["Member", (row) => name(row.member), "whole"],
    ["Age", (row) => (row.age_s === null ? "\u2013" : wholeSeconds(Math.floor(row.age_s))), "number"],
    ["Watchers", (row) => count(row.watchers), "number"],
    ["Leases", (row) => count(row.leases), "number"],
    ["Requests/s", (row) => rate(row.rate), "number"],
    session.allow_writes && ["Action", (row) => button("Disconnect", () => confirm(row), { class: "quiet" }), "whole"],
  ];
  const shown = report.connections.length;
  const total = plural(report.count, "connection");
  const summary = `${shown < report.count ? `the heaviest ${shown} of ` : ""}${total}, ${plural(report.watchers, "watcher")}`;
  const missing = (member) =>
    member.error && notice("warn", [name(member.name), " is not included"], h("p", {}, visible(member.error)));
  const rows = table(columns.filter(Boolean), report.connections, (row) => [row.member, row.address]);
  return card("Connections", summary, report.members.map(missing), rows);
}

function user(row) {
  const hasOtherName = row.certificate && row.certificate !== row.user;
  return [
    row.user ? name(row.user) : !hasOtherName && "\u2013",
    row.is_own && [" ", badge("this console", "accent")],
    row.is_limited && [" ", badge("limited", "warn")],
    hasOtherName && h("small", {}, "certificate ", name(row.certificate)),
  ];
}

function owner({ user: login, certificate }) {
  if (login) return ["the user ", h("b", {}, name(login))];
  return certificate ? ["the certificate ", h("b", {}, name(certificate))] : "an unnamed client";
}

function confirm(row) {
  const { address, member, watchers } = row;
  const dialog = openDialog("Disconnect");
  const problem = h("div");

  async function disconnect() {
    try {
      await call("disconnect", { address, member }, dialog.signal);
      dialog.close();
    } catch (error) {
      if (!dialog.signal.aborted) fill(problem, failure(error));
    }
  }

  fill(
    dialog.body,
    h("p", {}, "Close the connection of ", owner(row), " from ", name(address), " to ", name(member), "?"),
    h("p", {}, `That ends its calls and ${plural(watchers, "watcher")}. The client can connect again.`),
    row.is_own && notice("warn", "This is one of the console's own connections"),
    problem,
  );
  fill(dialog.footer, button("Disconnect", disconnect, { class: "danger" }));
}
