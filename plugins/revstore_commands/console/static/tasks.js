// Background work that ends with its page, and pauses while the tab is hidden.

import { ApiError } from "./api.js";

const RETRY_MS = 2000;
const SETTLE_MS = 1000;
const REST_FACTOR = 4;
const TRANSIENT = ["offline", "unreachable", "token", "failed"];

// Return a function that aborts the signal that it returned before, and makes a new one.
export function latestOnly(parent) {
  let controller = null;
  return () => {
    controller?.abort();
    controller = new AbortController();
    return AbortSignal.any([parent, controller.signal]);
  };
}

// Run `work(signal)` again and again, with a pause in between. Errors go to `onError`;
// only transient ones are retried.
export async function repeat(parent, pauseMs, work, onError) {
  while (!parent.aborted) {
    if (document.hidden) {
      await nextVisibilityChange(parent);
      continue;
    }
    const round = new AbortController();
    const signal = AbortSignal.any([parent, round.signal]);
    document.addEventListener("visibilitychange", () => round.abort(), { signal });
    try {
      await work(signal);
      await sleep(pauseMs);
    } catch (error) {
      if (signal.aborted) continue;
      if (!(error instanceof ApiError)) throw error;
      onError(error);
      if (!isTransient(error)) return;
      await sleep(RETRY_MS);
    } finally {
      round.abort();
    }
  }
}

export function isTransient(error) {
  return TRANSIENT.includes(error.kind);
}

// Return a function that has `work()` run soon. Each run is followed by a rest in proportion
// to its duration, so that keeping a long list fresh is no load of its own.
export function throttle(work, signal) {
  let [isWanted, isActive] = [false, false];
  return async () => {
    isWanted = true;
    if (isActive) return;
    isActive = true;
    while (isWanted) {
      await sleep(SETTLE_MS);
      if (signal.aborted) return;
      isWanted = false;
      const start = performance.now();
      await work();
      await sleep(REST_FACTOR * (performance.now() - start));
    }
    isActive = false;
  };
}

export function debounce(action, delayMs, signal) {
  let timer = 0;
  return (...args) => {
    clearTimeout(timer);
    timer = setTimeout(() => signal.aborted || action(...args), delayMs);
  };
}

function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

function nextVisibilityChange(signal) {
  return new Promise((resolve) => {
    document.addEventListener("visibilitychange", resolve, { once: true, signal });
  });
}
