// A job's use of its GPUs, CPUs and memory over time.

import { chart } from "./chart.js";
import { h } from "./dom.js";
import { bytes, dated, duration } from "./format.js";
import { card, note } from "./parts.js";

/** @typedef {Api["UtilizationPoint"]} Point */

const IDLE_SECS = 600;

/** @param {number} gibibytes */
const size = (gibibytes) => bytes(gibibytes * 2 ** 30);

/** @param {Maybe<number>} mebibytes */
const inGibibytes = (mebibytes) => (mebibytes == null ? null : mebibytes / 1024);

/** @type {{name: string, of: (point: Point) => number | null, value: (value: number) => Child}[]} */
const MEASURES = [
  { name: "GPU load", of: (point) => point.gpu_percent ?? null, value: (percent) => `${Math.round(percent)}%` },
  { name: "GPU memory", of: (point) => inGibibytes(point.gpu_memory_mb), value: size },
  { name: "Busy CPUs", of: (point) => point.cpus, value: (cpus) => `${+cpus.toFixed(2)}` },
  { name: "Memory", of: (point) => inGibibytes(point.memory_mb), value: size },
];

/**
 * @param {Job} job
 * @param {Point[]} points
 */
export function utilizationCard({ utilization }, points) {
  if (points.length < 2) return null;
  const time = (/** @type {number} */ at) => dated(at, { weekday: "short", hour: "numeric", minute: "numeric" });
  const charts = MEASURES.filter(({ of }) => points.some((point) => of(point) !== null)).map(({ name, of, value }) => {
    /** @type {import("./chart.js").Point[]} */
    const values = points.map((point) => [Date.parse(point.at), of(point)]);
    return h("div", {}, chart([{ name, colour: "blue", points: values }], { value, time }));
  });
  const idleSecs = utilization?.gpu_idle_secs ?? 0;
  return card(
    "Utilization",
    idleSecs >= IDLE_SECS && note(`Its GPUs have been idle for ${duration(idleSecs * 1000)}.`),
    h("div.columns", {}, charts),
  );
}
