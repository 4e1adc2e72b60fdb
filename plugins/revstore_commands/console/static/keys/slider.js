// The revision slider. Revisions are BigInts here, and strings everywhere else.

import { call } from "../api.js";
import { h } from "../dom.js";
import { debounce, repeat } from "../tasks.js";
import { button } from "../widgets/parts.js";

const STEPS_MAX = 1000n;
const POLL_MS = 10_000;
const DRAG_MS = 150;

export function revisionSlider(place, signal) {
  let [oldest, current, isMoving] = [1n, 0n, false];
  // Each is the first revision that a restore skipped, and the one that it jumped to.
  let skips = [];
  const span = () => distanceTo(current);
  const steps = () => (span() < STEPS_MAX ? span() : STEPS_MAX);
  const choose = (rev) => place.go({ rev }, { replace: Boolean(place.get().rev) });
  const chooseSoon = debounce((rev) => {
    isMoving = false;
    choose(rev);
  }, DRAG_MS, signal);
  const range = h("input", { type: "range", "aria-label": "Revision slider", min: 0, value: 100, disabled: true, oninput: drag });
  const field = h("input", { id: "revision", inputmode: "numeric", pattern: "[0-9]*", autocomplete: "off", onchange: type });
  const latest = button("Latest", () => choose(""));
  const element = h("div", { class: "slider" }, h("label", { for: "revision" }, "Revision"), range, field, latest);

  // Count the existing revisions after the oldest one, up to `revision`.
  function distanceTo(revision) {
    let distance = revision - oldest;
    for (const [first, end] of skips) if (revision >= first) distance -= (revision < end ? revision : end) - first;
    return distance;
  }

  function revisionAt(distance) {
    let revision = oldest + distance;
    for (const [first, end] of skips) if (revision >= first) revision += end - first;
    return revision;
  }

  function drag() {
    const step = BigInt(range.value);
    isMoving = true;
    field.value = revisionAt((span() * step) / steps());
    chooseSoon(step === steps() ? "" : field.value);
  }

  function type() {
    field.value = field.value.replace(/[,\s]/g, "").replace(/^0+/, "");
    if (field.reportValidity()) choose(field.value);
  }

  function update() {
    const { rev = "" } = place.get();
    element.classList.toggle("past", Boolean(rev));
    // A disabled button would drop the focus.
    if (!rev && document.activeElement === latest) range.focus();
    latest.disabled = !rev;
    if (isMoving) return;
    if (document.activeElement !== field) field.value = rev;
    field.placeholder = current || "";
    range.disabled = current <= oldest;
    if (range.disabled) return;
    range.max = steps();
    // Round up, which reverses the division in `drag`.
    range.value = /^\d+$/.test(rev) ? (distanceTo(BigInt(rev)) * steps() + span() - 1n) / span() : steps();
    range.ariaValueText = rev || "latest";
    range.title = `Revisions ${oldest} to ${current}`;
  }

  function advance(revision) {
    if (!current || !revision || BigInt(revision) <= current) return;
    current = BigInt(revision);
    update();
  }

  async function poll(round) {
    const bounds = await call("revisions", {}, round);
    [oldest, current] = [BigInt(bounds.oldest), BigInt(bounds.current)];
    skips = bounds.skips.map((skip) => skip.map(BigInt));
    update();
  }

  // The tree reports the same errors.
  repeat(signal, POLL_MS, poll, () => (range.disabled = true));
  return { element, update, advance };
}
