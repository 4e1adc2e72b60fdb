// Numbers for people.

const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
const TIME_UNITS = [[86400, "day"], [3600, "h"], [60, "min"], [1, "s"]];

// Format a whole number, or a 64-bit one in a string, with all its digits.
export function count(value) {
  return BigInt(typeof value === "number" ? Math.round(value) : value).toLocaleString("en");
}

export function plural(value, noun) {
  return `${count(value)} ${noun}${Number(value) === 1 ? "" : "s"}`;
}

export function rate(value) {
  return value >= 100 ? count(value) : String(Number(value.toPrecision(2)));
}

export function size(bytes) {
  let unit = 0;
  for (; bytes >= 1024 && unit < SIZE_UNITS.length - 1; unit++) bytes /= 1024;
  const digits = unit === 0 || bytes >= 100 ? 0 : 1;
  return `${Number(bytes.toFixed(digits))} ${SIZE_UNITS[unit]}`;
}

export function duration(seconds) {
  if (seconds < 1) return `${rate(seconds * 1000)} ms`;
  if (seconds < 120) return `${rate(seconds)} s`;
  return wholeSeconds(Math.floor(seconds));
}

// Format a time in its two largest units. It is never rounded up.
export function wholeSeconds(seconds) {
  if (seconds < 120) return `${seconds} s`;
  const index = TIME_UNITS.findIndex(([length]) => seconds >= length);
  const [[large, largeName], [small, smallName]] = TIME_UNITS.slice(index);
  const [whole, rest] = [Math.floor(seconds / large), Math.floor((seconds % large) / small)];
  const first = largeName === "day" ? plural(whole, "day") : `${whole} ${largeName}`;
  return rest ? `${first} ${rest} ${smallName}` : first;
}

export function ago(unixTime) {
  return `${duration(Math.max(1, Math.round(Date.now() / 1000 - unixTime)))} ago`;
}

export function percent(fraction) {
  return fraction > 0 && fraction < 0.01 ? "<1%" : `${Math.round(fraction * 100)}%`;
}

export function dateAndClock(unixTime) {
  return new Date(unixTime * 1000).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long" });
}

export function clock(unixTime) {
  return new Date(unixTime * 1000).toLocaleTimeString("en-GB");
}
