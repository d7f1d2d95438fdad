// A sweep as a table: one row for each combination, as `ciro results` prints it.
//
// The numbers of a run are in a small file at the start of its archive. A worker wrote it, so only numbers are taken.

import { amount } from "./amounts.js";
import { get } from "./api.js";
import { textOf } from "./archive.js";
import { h } from "./dom.js";
import { between, duration } from "./format.js";
import { failureOf } from "./job-files.js";
import { card, foreign, link, note, state, table } from "./parts.js";
import { command, readOwnFile } from "./run.js";
import { plainName } from "./terminal.js";

const RUNS_MAX = 1000;
const READ_AT_ONCE = 3;
const METRICS_MAX = 100;

/** @typedef {{exit_code?: number, is_interrupted?: boolean, seconds?: number, metrics?: object, parts?: Maybe<End>[]}} End */
/** @typedef {{job: Job, key: string, values: Map<string, string>, metrics: Map<string, number>, state: string, ms: Maybe<number>}} Row */

/**
 * @param {Job} job
 * @param {Maybe<End>} whole
 * @returns {Row[]}
 */
function rowsOf(job, whole) {
  const all = job.sweep?.values ?? [];
  return all.map((texts, number) => {
    const end = all.length > 1 ? whole?.parts?.[number] : whole;
    const hasOwnEnd = all.length > 1 && end && !end.is_interrupted;
    const metrics = Object.entries(end?.metrics ?? {}).slice(0, METRICS_MAX);
    return {
      job,
      key: JSON.stringify(texts),
      values: new Map(texts.map((text) => [text.split("=", 1)[0], text.slice(text.indexOf("=") + 1)])),
      metrics: new Map(metrics.map(([name, value]) => [name, typeof value === "number" ? value : NaN])),
      state: hasOwnEnd ? (end.exit_code === 0 ? "completed" : "failed") : job.state,
      ms: hasOwnEnd ? Number(end.seconds) * 1000 : job.assigned_at ? between(job.assigned_at, job.finished_at) : null,
    };
  });
}

/**
 * The commands of a run share its cost.
 * @param {Row} row
 */
const costOf = ({ job }) => (job.owed == null ? null : BigInt(job.owed) / BigInt(job.sweep?.values.length ?? 1));

/** @typedef {Column<Row> & {value: (row: Row) => Maybe<string | number>}} Sortable */

/**
 * @param {Row[]} rows
 * @returns {Sortable[]}
 */
function columnsOf(rows) {
  const values = [...new Set(rows.flatMap((row) => [...row.values.keys()]))];
  const metrics = [...new Set(rows.flatMap((row) => [...row.metrics.keys()]))];
  const shown = (/** @type {Maybe<number>} */ number) => (number == null ? null : `${+number.toPrecision(6)}`);
  return [
    ...values.map((name) => ({
      name: plainName(name),
      value: (/** @type {Row} */ row) => row.values.get(name),
      cell: (/** @type {Row} */ row) => foreign(plainName(row.values.get(name) ?? "")),
    })),
    { name: "State", value: (row) => row.state, cell: (row) => link(`#/jobs/${row.job.id}`, state(row.state)) },
    { name: "Time", kind: "number", value: (row) => row.ms, cell: (row) => duration(row.ms) },
    {
      name: "Cost",
      kind: "number",
      value: (row) => Number(costOf(row) ?? NaN),
      cell: (row) => (row.job.free ? "free" : amount(costOf(row)?.toString())),
    },
    ...metrics.map((name) => ({
      name: plainName(name),
      kind: "number",
      value: (/** @type {Row} */ row) => row.metrics.get(name),
      cell: (/** @type {Row} */ row) => shown(row.metrics.get(name)),
    })),
  ];
}

/**
 * A row without a value is last in both directions.
 * @param {Row[]} rows
 * @param {Sortable} column
 * @param {number} direction
 */
function sorted(rows, { value }, direction) {
  const isKnown = (/** @type {Row} */ row) => value(row) != null && !Number.isNaN(value(row));
  const compare = (/** @type {Row} */ a, /** @type {Row} */ b) =>
    Number(value(a)) - Number(value(b)) || `${value(a)}`.localeCompare(`${value(b)}`);
  return [...rows.filter(isKnown).sort((a, b) => direction * compare(a, b)), ...rows.filter((row) => !isKnown(row))];
}

/**
 * @param {string} tag
 * @param {() => void} draw
 */
export function sweepTable(tag, draw) {
  const shownAt = location.hash;
  /** @type {Map<string, Maybe<End>>} */
  const ends = new Map();
  /** @type {Job[]} */
  let jobs = [];
  let [counted, readers, hasFailed] = ["", 0, false];
  let order = { place: -1, direction: 1 };

  async function readEnds() {
    readers += 1;
    for (const job of jobs) {
      if (!job.finished_at || ends.has(job.id) || location.hash !== shownAt) continue;
      ends.set(job.id, null);
      const read = async () =>
        ends.set(job.id, JSON.parse(textOf((await readOwnFile(job, ".ciro-end")) ?? new Uint8Array()) || "null"));
      if (await failureOf(read())) hasFailed = true;
      draw();
    }
    readers -= 1;
  }

  /**
   * The list is long, so it is read only when the counts have changed.
   * @param {Record<string, number>} counts
   * @param {Maybe<string>} client
   */
  async function load(counts, client) {
    if (counted !== JSON.stringify(counts)) {
      const found = await get("/jobs", { tag, client, state: "all", run: "true", limit: RUNS_MAX });
      const byAge = (/** @type {Job} */ a, /** @type {Job} */ b) =>
        `${a.name}`.localeCompare(`${b.name}`, "en", { numeric: true });
      jobs = found.jobs.filter((job) => job.sweep?.name === tag).sort(byAge);
      counted = JSON.stringify(counts);
    }
    for (let count = readers; count < READ_AT_ONCE; count += 1) void readEnds();
  }

  function view() {
    const rows = [
      ...new Map(jobs.flatMap((job) => rowsOf(job, ends.get(job.id))).map((row) => [row.key, row])).values(),
    ];
    const columns = columnsOf(rows);
    const sortable = columns.map((column, place) => {
      const isChosen = order.place === place;
      const onclick = () => {
        order = { place, direction: isChosen ? -order.direction : 1 };
        draw();
      };
      const arrow = isChosen && (order.direction > 0 ? " ↑" : " ↓");
      return { ...column, heading: h("button.link", { onclick }, foreign(column.name), arrow) };
    });
    const chosen = columns[order.place];
    const shown = chosen ? sorted(rows, chosen, order.direction) : rows;
    const sweep = { id: tag, name: tag };
    return card(
      "Results",
      h("div.wide", { tabindex: 0 }, table(sortable, shown, { key: (row) => row.key })),
      hasFailed && note("The numbers of some runs cannot be read now."),
      note(
        command("ciro results", sweep),
        " fetches the files, and ",
        command("ciro run --retry", sweep),
        " repeats what has failed.",
      ),
    );
  }
  return { load, view };
}
