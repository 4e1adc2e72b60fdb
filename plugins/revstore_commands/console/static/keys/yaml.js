// Colors the field names of rendered YAML.

import { h } from "../dom.js";
import { visible } from "../text.js";

const FIELD = /^( *(?:- )*)([\w./-]+:)( .*|)$/s;

export function highlightYaml(text) {
  const color = (line) => {
    const [, start, field, rest] = line.match(FIELD) ?? [];
    return field ? [start, h("span", { class: "field" }, field), visible(rest)] : visible(line);
  };
  return text.split("\n").map((line, index) => [index > 0 && "\n", color(line)]);
}
