// Statistics from the database: jobs by day or hour, and by type, client, worker or error.

import { amount, decimal, onlyBalancesPay, symbol } from "./amounts.js";
import { Refusal, get, optional } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { count, csv, duration, sentence, short, time } from "./format.js";
import { address, card, foreign, heading, link, note, problem, save, table, tabs } from "./parts.js";

const HOUR = 3600000;
const ROWS = 100;
const GROUPS = ["type", "client", "worker", "error"];

/** @type {Record<string, {name: string, step: string, ms: number, steps: number}>} */
const RANGES = {
  day: { name: "24 hours", step: "hour", ms: HOUR, steps: 24 },
  month: { name: "30 days", step: "day", ms: 24 * HOUR, steps: 30 },
  year: { name: "365 days", step: "day", ms: 24 * HOUR, steps: 365 },
};

/** @typedef {Api["HistoryCount"]} Row */

/**
 * @param {Context} context
 * @returns {Page}
 */
export function historyPage({ query }) {
  const [by, range] = [
    GROUPS.includes(query.by) ? query.by : "type",
    Object.hasOwn(RANGES, query.range) ? query.range : "month",
  ];
  const { step, ms, steps } = RANGES[range];

  async function load() {
    const first = (Math.floor(Date.now() / ms) - steps + 1) * ms;
    const since = new Date(first).toISOString();
    const [byTime, groups] = await Promise.all([
      optional(get("/history/stats", { step, since })),
      optional(get("/history/stats", { by, since })),
    ]);
    if (byTime instanceof Refusal) return () => unavailable(byTime);
    if (groups instanceof Refusal) return () => unavailable(groups);
    const rowAt = new Map(byTime.rows.map((row) => [Date.parse(`${row.at}`), row]));
    /** @type {(name: "completed" | "failed" | "cancelled", colour: string) => import("./chart.js").Series} */
    const series = (name, colour) => ({
      name,
      colour,
      points: Array.from({ length: steps }, (_, place) => [
        first + place * ms,
        rowAt.get(first + place * ms)?.[name] ?? 0,
      ]),
    });
    const label = (/** @type {number} */ at) =>
      step === "day" ? new Date(at).toISOString().slice(0, 10) : `${new Date(at).toISOString().slice(11, 16)} UTC`;
    return () => [
      heading("History", h("button", { onclick: () => saveCsv(by, since, groups) }, "Save as CSV")),
      tabs(
        "Time",
        Object.entries(RANGES).map(([key, { name }]) => [name, address("history", { by, range: key }), key === range]),
      ),
      card(
        `Jobs per ${step}`,
        chart([series("completed", "good"), series("failed", "bad"), series("cancelled", "dim")], {
          isBars: true,
          value: count,
          time: label,
        }),
      ),
      tabs(
        "Groups",
        GROUPS.map((group) => [`By ${group}`, address("history", { by: group, range }), group === by]),
      ),
      card(
        null,
        table(columns(by, since), groups.rows.slice(0, ROWS), {
          key: (row) => `${row.name}`,
          empty: by === "error" ? "No job has ended with an error in this time." : "No job has ended in this time.",
        }),
        note(
          `Complete until ${time(groups.complete_until)}.`,
          groups.rows.length > ROWS && ` The CSV has all ${count(groups.rows.length)} rows.`,
        ),
      ),
    ];
  }
  return { title: "History", load };
}

/** @param {Refusal} refusal */
function unavailable(refusal) {
  if (refusal.problem.code !== "no_history") return [heading("History"), card(null, problem(refusal))];
  const how = [
    "Set ",
    h("code", {}, "database_url"),
    " on all nodes. On one machine, ",
    h("code", {}, "scripts/devnet.sh up --postgres"),
    " starts a database.",
  ];
  return [
    heading("History"),
    card(
      "There is no database",
      h("p", {}, "With PostgreSQL, this page shows jobs and prices by day, type, client, worker and error."),
      note(how),
    ),
  ];
}

/**
 * @param {string} by
 * @param {string} since
 * @returns {Column<Row>[]}
 */
function columns(by, since) {
  /** @type {(row: Row, tab: string, text: Child) => Child} */
  const toJobs = (row, tab, text) => (row.name ? link(address("jobs", { tab, [by]: row.name, since }), text) : text);
  return [
    {
      name: sentence(by),
      kind: "text",
      cell: (row) => toJobs(row, "ended", label(row, by)),
    },
    {
      name: "Completed",
      kind: "number",
      cell: (row) => (row.completed ? toJobs(row, "ended", count(row.completed)) : 0),
    },
    { name: "Failed", kind: "number", cell: (row) => (row.failed ? toJobs(row, "failed", count(row.failed)) : 0) },
    {
      name: "Cancelled",
      kind: "number.extra",
      cell: (row) => (row.cancelled ? toJobs(row, "ended", count(row.cancelled)) : 0),
    },
    { name: "Mean wait", kind: "number.extra", cell: (row) => duration(row.wait_ms_mean) },
    { name: "Mean run", kind: "number.extra", cell: (row) => duration(row.run_ms_mean) },
    ...(onlyBalancesPay() ? BOOKED : [PRICE]),
  ];
}

/** @type {Column<Row>} */
const PRICE = { name: "Price", kind: "number", cell: (row) => amount(row.price) };

/**
 * The jobs of a client without a balance have prices, but cost nothing.
 * @type {Column<Row>[]}
 */
const BOOKED = [
  { ...PRICE, name: "At workers' prices" },
  { name: "Paid", kind: "number", cell: (row) => amount(row.from_balances) ?? "see the statements" },
];

/**
 * @param {Row} row
 * @param {string} by
 */
function label({ name, worker_name }, by) {
  if (!name) return "none";
  return by === "worker" ? [foreign(worker_name), " ", h("span.id", {}, short(name))] : foreign(name);
}

const COUNTS = /** @type {const} */ (["completed", "failed", "cancelled", "wait_ms_mean", "run_ms_mean", "run_ms_max"]);

/**
 * @param {string} by
 * @param {string} since
 * @param {Api["HistoryStats"]} stats
 */
function saveCsv(by, since, { rows, complete_until }) {
  const hasNames = by === "worker";
  const head = [by, ...(hasNames ? ["worker_name"] : []), ...COUNTS];
  const cells = (/** @type {Row} */ row) => [
    row.name,
    ...(hasNames ? [row.worker_name] : []),
    ...COUNTS.map((field) => row[field]),
    ...[row.price, row.from_balances].map(decimal),
  ];
  const text = csv([
    [...head, "price", "from_balances", "currency", "since", "complete_until"],
    ...rows.map((row) => [...cells(row), symbol(), since, complete_until]),
  ]);
  const name = `jobs-by-${by}-since-${since.slice(0, 10)}.csv`;
  save(URL.createObjectURL(new Blob(["\ufeff", text], { type: "text/csv" })), name);
}
