// Conversions between bytes and text. The escape \xNN stands for one byte, as in ctl.

const encoder = new TextEncoder();
// Without ignoreBOM, the decoder would drop a byte order mark.
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

// Control, format and unassigned characters, and every blank but space, tab and line feed.
export const INVISIBLE = /(?:(?![ \t\n])[\p{C}\p{Z}])+/gu;

export function fromBase64(text) {
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let index = 0; index < bytes.length; index++) bytes[index] = binary.charCodeAt(index);
  return bytes;
}

export function toBase64(bytes) {
  let binary = "";
  for (let start = 0; start < bytes.length; start += 8192) {
    binary += String.fromCharCode(...bytes.subarray(start, start + 8192));
  }
  return btoa(binary);
}

export function encode(text) {
  return encoder.encode(text);
}

// Return the text, or null if the bytes are not UTF-8.
export function decode(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

export function hex(byte) {
  return byte.toString(16).padStart(2, "0");
}

export function escapeAll(text) {
  return Array.from(encode(text), (byte) => `\\x${hex(byte)}`).join("");
}

// Return text without invisible characters, from which `unescape` recovers the bytes.
export function escape(bytes) {
  const text = decode(bytes);
  if (text !== null) {
    return text.replace(/\\(?=x[0-9a-fA-F]{2})/g, escapeAll).replace(INVISIBLE, escapeAll);
  }
  const isPlain = (byte) => byte === 10 || (byte >= 32 && byte < 127 && byte !== 92);
  const show = (byte) => (isPlain(byte) ? String.fromCharCode(byte) : `\\x${hex(byte)}`);
  return Array.from(bytes, show).join("");
}

export function unescape(text) {
  const bytes = new Uint8Array(3 * text.length);
  let length = 0;
  text.split(/\\x([0-9a-fA-F]{2})/).forEach((part, index) => {
    if (index % 2) bytes[length++] = parseInt(part, 16);
    else if (part) length += encoder.encodeInto(part, bytes.subarray(length)).written;
  });
  return bytes.subarray(0, length);
}
