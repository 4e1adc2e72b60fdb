// A line plot of recent values, with a legend that follows the pointer or the arrow keys.

import { fill, h, onResize, svg } from "../dom.js";
import { clock } from "../format.js";
import { card } from "./parts.js";

const HEIGHT = 150;
const MARGIN = { left: 66, right: 6, top: 8, bottom: 20 };
const SPANS_S = [60, 120, 300];
const GAP_S = 15;
const KEY_STEP = 12;

// Return {element, update(points, series)}. A point has a `time`, and a series is
// [label, function of a point]. `base` is 1024 for an axis of bytes.
export function plot({ title, aside, format, missing, base = 1000 }, signal) {
  const area = h("div", { class: "plot", tabindex: "0", role: "group", "aria-label": `${title}; the arrow keys select a time` });
  const legend = h("ul", { class: "legend" });
  let [points, series, pointer] = [[], [], null];

  function draw() {
    const values = series.flatMap(([, value]) => points.map(value)).filter(Number.isFinite);
    if (!values.length) {
      fill(legend);
      return fill(area, h("p", {}, points.length < 3 ? "Collecting samples" : missing));
    }
    const scale = makeScale(points, roundUp(Math.max(...values), base), area.clientWidth);
    const distance = (point) => Math.abs(scale.x(point.time) - pointer);
    const nearest = (a, b) => (distance(a) < distance(b) ? a : b);
    const chosen = pointer === null ? points.at(-1) : points.reduce(nearest);
    const x = scale.x(chosen.time);
    const image = svg(
      "svg",
      { width: scale.width, height: HEIGHT, role: "img", "aria-label": title },
      axes(scale, format),
      series.map(([, value], index) => line(points, value, scale, index)),
      pointer !== null && svg("path", { class: "cursor", d: `M${x} 0V${scale.y(0)}` }),
    );
    fill(area, image);
    const entry = ([label, value], index) => {
      const text = Number.isFinite(value(chosen)) ? format(value(chosen)) : "\u2013";
      return h("li", { class: `series-${index % 6}` }, label, " ", h("b", {}, text));
    };
    fill(legend, series.map(entry), pointer !== null && h("li", {}, clock(chosen.time)));
  }

  function point(x) {
    pointer = x;
    draw();
  }

  function step(event) {
    const by = { ArrowLeft: -KEY_STEP, ArrowRight: KEY_STEP }[event.key];
    if (!by || event.altKey) return;
    event.preventDefault();
    point(Math.max(MARGIN.left, Math.min((pointer ?? area.clientWidth) + by, area.clientWidth)));
  }

  area.addEventListener("keydown", step);
  area.addEventListener("blur", () => point(null));
  area.addEventListener("pointermove", (event) => {
    point(event.clientX - area.getBoundingClientRect().left);
  });
  area.addEventListener("pointerleave", () => point(null));
  onResize(area, draw, signal);
  return {
    element: card(title, aside, area, legend),
    update(newPoints, newSeries) {
      [points, series] = [newPoints, newSeries];
      draw();
    },
  };
}

function makeScale(points, top, width) {
  const end = points.at(-1).time;
  const span = SPANS_S.find((each) => each >= end - points[0].time) ?? SPANS_S.at(-1);
  const [across, up] = [width - MARGIN.left - MARGIN.right, HEIGHT - MARGIN.top - MARGIN.bottom];
  return {
    width, top, end, span,
    x: (time) => MARGIN.left + across * (1 - (end - time) / span),
    y: (value) => MARGIN.top + up * (1 - value / top),
  };
}

// Return a round number that is at least `value`, and whose half is round too.
function roundUp(value, base) {
  if (value <= 0) return 1;
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  const power = unit * 10 ** Math.floor(Math.log10(value / unit));
  return power * [1, 2, 3, 4, 6, 8, 10, 20].find((step) => step * power >= value);
}

function axes({ x, y, top, end, span }, format) {
  const label = (left, base, anchor, text) =>
    svg("text", { x: left, y: base, "text-anchor": anchor }, text);
  const level = (value) => [
    svg("path", { class: "grid", d: `M${MARGIN.left} ${y(value)}H${x(end)}` }),
    label(MARGIN.left - 8, y(value) + 4, "end", value ? format(value) : "0"),
  ];
  return [
    [0, top / 2, top].map(level),
    label(MARGIN.left, HEIGHT - 3, "start", `${span / 60} min ago`),
    label(x(end), HEIGHT - 3, "end", clock(end)),
  ];
}

function line(points, value, { x, y, end, span }, index) {
  const runs = [];
  let previous = -Infinity;
  for (const point of points) {
    if (!Number.isFinite(value(point)) || point.time < end - span) continue;
    if (point.time - previous > GAP_S) runs.push([]);
    runs.at(-1).push([x(point.time).toFixed(1), y(value(point)).toFixed(1)]);
    previous = point.time;
  }
  const draw = (run) => [
    svg("path", { class: "area", d: `M${run[0][0]} ${y(0)}L${run.join("L")}V${y(0)}Z` }),
    svg("path", { class: "line", d: `M${run.join("L")}h0` }),
  ];
  return svg("g", { class: `series-${index % 6}` }, runs.map(draw));
}
