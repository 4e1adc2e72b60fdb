// Numbers for people.

const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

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
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${count(seconds / 86400)} days`;
}

export function ago(unixTime) {
  return `${duration(Math.max(1, Math.round(Date.now() / 1000 - unixTime)))} ago`;
}

export function percent(fraction) {
  return fraction > 0 && fraction < 0.01 ? "<1%" : `${Math.round(fraction * 100)}%`;
}

export function clock(unixTime) {
  return new Date(unixTime * 1000).toLocaleTimeString("en-GB");
}
