// The Leases page: all leases, or one with its keys.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { count, dateAndClock, plural, wholeSeconds } from "../format.js";
import { refresh } from "../refresh.js";
import { href } from "../router.js";
import { repeat } from "../tasks.js";
import { name } from "../text.js";
import { card, heading, keyLink, meter, table, tiles } from "../widgets/parts.js";
import { empty, failure, loading } from "../widgets/states.js";

const POLL_MS = 2000;

export function leasesPage(root, { params, signal, session }) {
  const content = h("div", { class: "stack" }, loading());
  const back = (params.id || params.start) && h("a", { href: href("leases") }, "All leases");
  const title = params.id ? ["Lease ", name(params.id)] : "Leases";
  fill(root, heading(title, "A lease deletes its keys when it expires.", back), content);

  async function poll(round) {
    if (params.id) refresh(content, details(await call("lease", { id: params.id }, round), session));
    else refresh(content, list(await call("leases", { start: params.start }, round), session));
  }

  repeat(signal, POLL_MS, poll, (error) => refresh(content, failure(error)));
}

function list({ leases, count: total, next }, { source }) {
  if (!leases.length) return empty("No leases", "Clients grant them for locks and registrations.");
  const columns = [
    ["ID", ({ id }) => h("a", { href: href("leases", { id }), class: "whole" }, name(id))],
    source ? ["Granted", (lease) => wholeSeconds(lease.granted_s), "whole"] : ["Time left", timeLeft, "whole"],
    !source && ["Ends, unless renewed", end, "whole"],
    ["Keys", (lease) => keys(lease), "wide"],
  ];
  const more = next && h("a", { href: href("leases", { start: next }) }, "Next page");
  return card(plural(total, "lease"), more, table(columns.filter(Boolean), leases, ({ id }) => id));
}

function details(lease, { source }) {
  if (lease.ttl_s < 0) return empty("No such lease", "It has expired or was revoked.");
  const left = source ? ["unknown"] : [wholeSeconds(lease.ttl_s), `ends ${end(lease)}, unless renewed`];
  return [
    tiles(["Time left", ...left], ["Granted", wholeSeconds(lease.granted_s)]),
    card("Keys", lease.count ? count(lease.count) : "", h("div", { class: "padded" }, keys(lease))),
  ];
}

function timeLeft({ ttl_s: left, granted_s: granted }) {
  if (left < 0) return "expired";
  return h("div", {}, `${wholeSeconds(left)} of ${wholeSeconds(granted)}`, meter([left / granted, "live"]));
}

function keys({ keys: listed, count: total }) {
  if (!total) return h("span", { class: "muted" }, total === 0 ? "none" : "needs permission to read all its keys");
  const rest = total > listed.length && h("small", {}, `and ${count(total - listed.length)} more`);
  return h("div", {}, listed.map((key) => h("div", {}, keyLink(key))), rest);
}

function end({ ttl_s: left }) {
  return left >= 0 && dateAndClock(Date.now() / 1000 + left);
}
