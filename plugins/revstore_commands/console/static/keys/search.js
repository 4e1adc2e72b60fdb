// The keys whose names contain a text. The server scans them a little at a time.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { plural } from "../format.js";
import { announce, failure, loading } from "../widgets/states.js";
import { resultList } from "./results.js";
import { keyRow, moreRow } from "./tree.js";

// The scan pauses after this many matches or keys, until the user asks for more.
const MATCHES_PER_RUN = 100;
const KEYS_PER_RUN = 250_000;

// Return {element, apply(report)}.
export function searchResults(place, signal, searchAgain) {
  const { prefix = "", q: text, rev: revision = "0" } = place.get();
  const footer = h("li");
  const mayMatch = ({ key, version }, isListed) => version === "1" && !isListed && key.toLowerCase().includes(text.toLowerCase());
  const list = resultList({ footer, signal, mayMatch, searchAgain, onRemoved: () => isPaused && summarize() });
  let [start, scanned, isPaused] = ["", 0, false];

  async function run() {
    const [matchesMax, scannedMax] = [list.size() + MATCHES_PER_RUN, scanned + KEYS_PER_RUN];
    isPaused = false;
    while (start !== null && list.size() < matchesMax && scanned < scannedMax) {
      fill(footer, loading(`Searched ${plural(scanned, "key")}`));
      try {
        const page = await call("search", { prefix, text, start, revision }, signal);
        list.add(page.entries.map(({ key }) => keyRow(key, prefix, place)));
        [start, scanned] = [page.next, scanned + page.scanned];
      } catch (error) {
        return signal.aborted || announce(footer, failure(error, run));
      }
    }
    isPaused = true;
    summarize();
  }

  function summarize() {
    const found = `${plural(list.size(), "key")} found`;
    if (start === null) fill(footer, h("p", { class: "muted none", role: "status" }, found));
    else fill(footer, moreRow(`${found} so far; search further`, run));
  }

  run();
  return list;
}
