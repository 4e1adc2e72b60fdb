// The rows of a search, which follow the live changes.
//
// A deleted key is removed. Finding new matches takes another scan, so that is only offered.

import { call } from "../api.js";
import { h } from "../dom.js";
import { throttle } from "../tasks.js";
import { moreRow, removeRow } from "./tree.js";

// `mayMatch(event, isListed)` is true for a put that may change the results. `onRemoved()` follows the
// removal of rows. Return {element, add(rows), size(), apply(report)}.
export function resultList({ footer, signal, mayMatch, onRemoved, searchAgain }) {
  const items = new Map();
  const offer = h("li", {}, moreRow("Keys have changed; search again", searchAgain));
  const element = h("ul", { class: "level" }, footer);
  const checkSoon = throttle(check, signal);
  let hasDeletions = false;

  function add(rows) {
    for (const row of rows) {
      const item = h("li", {}, row);
      items.set(row.dataset.key, item);
      footer.before(item);
    }
    // These rows may have been read before a deletion that was already reported.
    if (hasDeletions && rows.length) checkSoon();
  }

  function remove(keys) {
    const listed = keys.filter((key) => items.has(key));
    for (const key of listed) {
      removeRow(items.get(key));
      items.delete(key);
    }
    if (listed.length) onRemoved();
  }

  async function check() {
    if (!items.size) return;
    // If the check fails, the rows may be outdated.
    await call("missing", { keys: [...items.keys()] }, signal).then(({ keys }) => remove(keys), offerSearch);
  }

  function offerSearch() {
    if (!offer.isConnected) element.prepend(offer);
  }

  function apply({ events, hasGap, hasMissed }) {
    const latest = [...new Map(events.map((event) => [event.key, event])).values()];
    const deleted = latest.filter((event) => event.type === "delete").map((event) => event.key);
    hasDeletions ||= hasGap || deleted.length > 0;
    remove(deleted);
    if (hasGap) checkSoon();
    if (hasMissed || latest.some((event) => event.type === "put" && mayMatch(event, items.has(event.key)))) offerSearch();
  }

  return { element, add, apply, size: () => items.size };
}
