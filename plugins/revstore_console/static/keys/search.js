// The keys whose names contain a text. The server scans them a little at a time.

import { call } from "../api.js";
import { fill, h } from "../dom.js";
import { plural } from "../format.js";
import { failure, loading } from "../widgets/states.js";
import { keyRow, moreRow } from "./tree.js";

// The scan pauses after this many matches or keys, until the user asks for more.
const MATCHES_PER_RUN = 100;
const KEYS_PER_RUN = 250_000;

export function searchResults(place, signal) {
  const { prefix = "", q: text, rev: revision = "0" } = place.get();
  const footer = h("li");
  let [start, scanned, matches] = ["", 0, 0];

  async function run() {
    const [matchesMax, scannedMax] = [matches + MATCHES_PER_RUN, scanned + KEYS_PER_RUN];
    while (start !== null && matches < matchesMax && scanned < scannedMax) {
      fill(footer, loading(`Searched ${plural(scanned, "key")}`));
      try {
        const page = await call("search", { prefix, text, start, revision }, signal);
        footer.before(...page.entries.map(({ key }) => h("li", {}, keyRow(key, prefix, place))));
        [start, scanned, matches] = [page.next, scanned + page.scanned, matches + page.entries.length];
      } catch (error) {
        return signal.aborted || fill(footer, failure(error, run));
      }
    }
    const found = `${plural(matches, "key")} found`;
    if (start === null) fill(footer, h("p", { class: "muted none", role: "status" }, found));
    else fill(footer, moreRow(`${found} so far; search further`, run));
  }

  run();
  return h("ul", { class: "level" }, footer);
}
