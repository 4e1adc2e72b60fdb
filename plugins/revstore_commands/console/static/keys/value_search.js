// The keys whose values contain a text. The server pauses the scan, and so can the user.

import { stream } from "../api.js";
import { fill, h } from "../dom.js";
import { count, plural } from "../format.js";
import { latestOnly } from "../tasks.js";
import { marked } from "../text.js";
import { announce, failure, loading } from "../widgets/states.js";
import { resultList } from "./results.js";
import { keyRow, moreRow } from "./tree.js";

// Return {element, apply(report)}.
export function valueResults(place, signal, searchAgain) {
  const { prefix = "", q: text, rev: revision = "0" } = place.get();
  const nextSignal = latestOnly(signal);
  const status = h("div");
  const toggle = moreRow("", () => (isRunning ? pause() : run()));
  const footer = h("li", {}, status, toggle);
  const list = resultList({ footer, signal, searchAgain, mayMatch: () => true, onRemoved: () => isRunning || summarize() });
  let [start, scanned, partial, isRunning] = ["", 0, 0, false];

  async function run() {
    const current = nextSignal();
    const progress = loading("Searching");
    [isRunning, toggle.textContent] = [true, "Stop"];
    fill(status, progress);
    try {
      for await (const report of stream("search-values", { prefix, text, start, revision }, current)) {
        list.add(report.matches.map((match) => matchRow(match, prefix, place)));
        start = report.next;
        scanned += report.scanned;
        partial += report.partial;
        progress.textContent = `Searched ${plural(scanned, "value")}`;
      }
      pause();
    } catch (error) {
      if (current.aborted) return;
      pause();
      announce(status.appendChild(h("div")), failure(error));
    }
  }

  function pause() {
    nextSignal();
    [isRunning, toggle.textContent] = [false, "Search further"];
    if (start === null) toggle.remove();
    summarize();
  }

  function summarize() {
    const found = `${plural(list.size(), "key")} found in ${plural(scanned, "value")}${start === null ? "" : " so far"}`;
    const cut = partial > 0 && ` ${plural(partial, "value")} could not be searched in full: too large, or not rendered.`;
    const skipped = h("small", {}, "Hidden fields, such as Secrets' data, are not searched.", cut);
    fill(status, h("p", { class: "muted none", role: "status" }, found, skipped));
  }

  run();
  return list;
}

function matchRow({ key, line, count: times, before, match, after }, prefix, place) {
  const row = keyRow(key, prefix, place);
  const excerpt = h("bdi", { class: "name", dir: "ltr" }, marked(before), h("mark", {}, marked(match)), marked(after));
  const others = times > 1 && ` and ${count(times - 1)} more`;
  row.classList.add("match");
  row.append(h("small", {}, line && `line ${count(line)}: `, excerpt, others));
  return row;
}
