// Charts over time. They begin at 0, show gaps as gaps, and have their values in a table for screen readers.

import { h } from "./dom.js";
import { note } from "./parts.js";

/** @typedef {[number, number | null]} Point */
/** @typedef {{name: string, colour: string, points: Point[]}} Series */
/**
 * @typedef {object} Options
 * @property {(value: number) => Child} value
 * @property {(at: number) => string} time
 * @property {number[]} [marks] the times of changes of leader
 * @property {boolean} [isBars] stacked bars in place of lines
 */

/**
 * The next of 2, 4, 10, 20, 40 …, whose half is a round number too.
 * @param {number} value
 */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value || 1));
  return ([2, 4, 10].find((step) => step * power >= value) ?? 10) * power;
}

/**
 * @param {Series[]} series all with the same times
 * @param {Options} options
 */
export function chart(series, { value, time, marks = [], isBars = false }) {
  const times = series[0].points.map(([at]) => at);
  if (times.length < (isBars ? 1 : 2)) return h("div.plot.empty", {}, note("The first points come within a minute."));
  const sumAt = (/** @type {number} */ place, count = series.length) =>
    series.slice(0, count).reduce((sum, { points }) => sum + (points[place][1] ?? 0), 0);
  const top = roundUp(
    Math.max(
      ...(isBars
        ? times.map((_, place) => sumAt(place))
        : series.flatMap(({ points }) => points.map(([, y]) => y ?? 0))),
    ),
  );
  const [first, last] = [times[0], times[times.length - 1]];
  const x = (/** @type {number} */ at) => (100 * (at - first)) / (last - first);
  const y = (/** @type {number} */ of) => 100 - (100 * of) / top;

  /** @param {Series} one */
  const line = ({ colour, points }) => {
    const move = (/** @type {Point} */ [at, of], /** @type {number} */ place) =>
      of === null ? "" : `${points[place - 1]?.[1] == null ? "M" : "L"}${x(at).toFixed(2)} ${y(of).toFixed(2)}h0`;
    return h(`path.${colour}`, { d: points.map(move).join("") });
  };
  /** @type {(one: Series, level: number) => Element[]} */
  const bars = ({ name, colour, points }, level) =>
    points.map(([at, of], place) => {
      const step = 100 / times.length;
      const box = {
        x: (place + 0.15) * step,
        width: 0.7 * step,
        y: y(sumAt(place, level + 1)),
        height: 100 - y(of ?? 0),
      };
      return h(`rect.${colour}`, box, h("title", {}, `${time(at)}: ${value(of ?? 0)} ${name}`));
    });

  const hints = times.map((at, place) => {
    const values = series.map(
      ({ name, points }) => `${name}: ${points[place][1] === null ? "none" : value(points[place][1] ?? 0)}`,
    );
    const width = 100 / times.length;
    return h("rect.hint", { x: place * width, width, height: 100 }, h("title", {}, [time(at), ...values].join("\n")));
  });
  const grid = [0, 50, 100].map((level) => h("line.grid", { x1: 0, x2: 100, y1: level, y2: level }));
  const shownMarks = marks.filter((at) => at > first && at <= last);
  const leaders = shownMarks.map((at) => h("line.mark", { x1: x(at), x2: x(at), y1: 0, y2: 100 }));
  const drawing = h(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
    grid,
    leaders,
    isBars ? series.map(bars) : [series.map(line), hints],
  );
  const labels = (/** @type {Child[]} */ texts) => texts.map((text) => h("span", {}, text));
  const plot = [
    h("div.values", {}, labels([top, top / 2, 0].map(value))),
    drawing,
    h("div.times", {}, labels([first, last].map(time))),
  ];
  const legend = series.map(({ name, colour }) => h("span", {}, h(`i.${colour}`), name));
  if (leaders.length) legend.push(h("span", {}, h("i.mark"), "new leader"));
  return [
    h("div.plot", { "aria-hidden": "true" }, plot),
    h("div.legend", { "aria-hidden": "true" }, legend),
    valueTable(series, { value, time }),
  ];
}

/**
 * @param {Series[]} series
 * @param {Options} options
 */
function valueTable(series, { value, time }) {
  const every = Math.ceil(series[0].points.length / 12);
  const cell = (/** @type {number | null} */ of) => h("td", {}, of === null ? "none" : value(of));
  const rows = series[0].points.map(
    ([at], place) =>
      place % every === 0 &&
      h(
        "tr",
        {},
        h("th", {}, time(at)),
        series.map(({ points }) => cell(points[place][1])),
      ),
  );
  return h(
    "div.hidden",
    {},
    h(
      "table",
      {},
      h(
        "tr",
        {},
        h("th", {}, "time"),
        series.map(({ name }) => h("th", {}, name)),
      ),
      rows,
    ),
  );
}
