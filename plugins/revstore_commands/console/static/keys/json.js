// Indents and colors JSON by its tokens. Parsing it would round large numbers and drop
// repeated names.

import { h } from "../dom.js";
import { visible } from "../text.js";

const STRING = String.raw`"[^"\\]*(?:\\.[^"\\]*)*"`;
const TOKENS = new RegExp(String.raw`${STRING}|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+`, "g");
const COLORED = new RegExp(String.raw`(${STRING}:?|-?\d[\d.eE+-]*|true|false|null)`);
const DEPTH_MAX = 40;

export function isJson(text) {
  try {
    return /^\s*[{[]/.test(text) && Boolean(JSON.parse(text));
  } catch {
    return false;
  }
}

// Return the reason why a text is not JSON, or "" if it is.
export function jsonProblem(text) {
  try {
    JSON.parse(text);
    return "";
  } catch (error) {
    return error.message;
  }
}

export function indent(text) {
  let [result, depth] = ["", 0];
  const newLine = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  for (const [token] of text.matchAll(TOKENS)) {
    if (token === "{" || token === "[") {
      depth++;
      result += token + newLine();
    } else if (token === "}" || token === "]") {
      depth--;
      result += newLine() + token;
    } else if (token === ",") result += token + newLine();
    else result += token === ":" ? ": " : token;
  }
  return result;
}

export function highlight(text) {
  const kind = (token) => (token.endsWith(":") ? "field" : token[0] === '"' ? "string" : "literal");
  const color = (part, index) => (index % 2 ? h("span", { class: kind(part) }, visible(part)) : part);
  return text.split(COLORED).map(color);
}
