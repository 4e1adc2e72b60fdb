// The text that stands for a value in the editor.
//
// A text field turns every line ending into a line feed, and cannot hold arbitrary bytes.
// Each notation therefore takes only the values that it can give back exactly.

import { decode, encode, escape, unescape } from "../bytes.js";

const HIDDEN = /(?![ \t\n])[\p{C}\p{Z}]/u;

// `toText` returns null for a value that the notation cannot hold.
export const NOTATIONS = {
  lf: {
    label: "Text",
    help: "Lines end with LF.",
    toText: (bytes) => plain(decode(bytes)),
    toBytes: encode,
  },
  crlf: {
    label: "Text, CRLF",
    help: "Lines end with CRLF.",
    toText(bytes) {
      const text = decode(bytes);
      return text === null || /(?<!\r)\n/.test(text) ? null : plain(text.replaceAll("\r\n", "\n"));
    },
    toBytes: (text) => encode(text.replaceAll("\n", "\r\n")),
  },
  escaped: {
    label: "Escaped",
    help: "\\xNN stands for one byte.",
    toText: escape,
    toBytes: unescape,
  },
};

// Return the name of the simplest notation for a value.
export function notationFor(bytes) {
  return Object.keys(NOTATIONS).find((name) => NOTATIONS[name].toText(bytes) !== null);
}

function plain(text) {
  return text === null || HIDDEN.test(text) ? null : text;
}
