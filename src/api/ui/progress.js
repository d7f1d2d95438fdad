// The jobs of a batch or a stage by their states, as a bar and in words.

import { h } from "./dom.js";
import { count } from "./format.js";

/** @typedef {Record<string, number>} Counts */

const PARTS = [
  { name: "completed", colour: "good", states: ["completed"] },
  { name: "failed", colour: "bad", states: ["failed"] },
  { name: "cancelled", colour: "dim", states: ["cancelled"] },
  { name: "running", colour: "blue", states: ["assigned", "running"] },
  { name: "waiting", colour: "track", states: ["pending"] },
];

/** @param {Counts} counts */
export const total = (counts, states = Object.keys(counts)) =>
  states.reduce((sum, name) => sum + (counts[name] ?? 0), 0);

/** @param {Counts} counts */
export const parts = (counts) =>
  PARTS.map((part) => ({ ...part, jobs: total(counts, part.states) })).filter(({ jobs }) => jobs);

/** @param {Counts} counts */
export const inWords = (counts) =>
  parts(counts)
    .map(({ name, jobs }) => `${count(jobs)} ${name}`)
    .join(", ");

/**
 * Each state gets at least a fiftieth, so one failed job among a thousand can be seen.
 * @param {Counts} counts
 */
export function progress(counts) {
  let x = 0;
  const boxes = parts(counts).map(({ colour, jobs }) => {
    const width = Math.max(jobs, total(counts) / 50);
    x += width;
    return h(`rect.${colour}`, { x: x - width, width, height: 1 });
  });
  return h("svg.progress", { viewBox: `0 0 ${x || 1} 1`, preserveAspectRatio: "none", "aria-hidden": "true" }, boxes);
}
