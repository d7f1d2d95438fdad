// A client's statement for one month.

import { cost, exactAmount } from "./amounts.js";
import { get, optional, orNull, urlOf } from "./api.js";
import { duration, sentence, time } from "./format.js";
import { endedJobs } from "./jobs.js";
import { address, card, download, foreign, heading, namedLink, note, table, tabs } from "./parts.js";

const RUNS_MAX = 100;

/** @typedef {{at?: Maybe<string>, kind: string, amount: string, note?: string}} Row */

/**
 * The month before or after this one.
 * @param {string} month
 * @param {number} step
 */
function neighbour(month, step) {
  const [year, number] = month.split("-").map(Number);
  return new Date(Date.UTC(year, number - 1 + step)).toISOString().slice(0, 7);
}

/** @param {Api["Statement"]} statement */
function months({ client, month, first_month, is_final }) {
  const shown = [
    ...(month > first_month ? [neighbour(month, -1)] : []),
    month,
    ...(is_final ? [neighbour(month, 1)] : []),
  ];
  return tabs(
    "Months",
    shown.map((other) => [other, address("statement", { client, month: other }), other === month]),
  );
}

/** @param {Api["Statement"]} statement */
function entries({ since, opening, entries, spent, closing, currency }) {
  /** @type {Row[]} */
  const rows = [
    { at: since, kind: "opening balance", amount: opening },
    ...entries,
    { kind: "spending", amount: `${-BigInt(spent)}` },
    { kind: "closing balance", amount: closing },
  ];
  /** @type {Column<Row>[]} */
  const columns = [
    { name: "Entry", cell: (row) => sentence(row.kind) },
    { name: "Time", kind: "extra", cell: (row) => time(row.at) },
    { name: "Note", kind: "text", cell: (row) => foreign(row.note) },
    { name: "Amount", kind: "number", cell: (row) => exactAmount(row.amount, currency) },
  ];
  return table(columns, rows);
}

/** @type {Column<Job>[]} */
const RUNS = [
  { name: "Run", cell: (job) => namedLink(job.id, job.name, "jobs") },
  { name: "Ended", kind: "extra", cell: (job) => time(job.finished_at) },
  { name: "Time", kind: "number", cell: (job) => duration(job.used_ms) },
  { name: "Cost", kind: "number", cell: cost },
];

/** @param {Api["Statement"]} statement */
async function runsOf({ client, month }) {
  const until = `${neighbour(month, 1)}-01T00:00:00Z`;
  const found = await optional(
    endedJobs({ client, until, run: "true", state: "completed,failed,cancelled" }, RUNS_MAX),
  );
  return (orNull(found)?.jobs ?? []).filter((job) => job.finished_at?.startsWith(month));
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function statementPage({ query }) {
  async function load() {
    const statement = await get("/balance/statement", { client: query.client, month: query.month });
    const { client, month, is_final } = statement;
    const runs = await runsOf(statement);
    const csv = urlOf("/balance/statement", { client, month, format: "spreadsheet" });
    return () => [
      heading(["Statement for ", foreign(client)], download("Save as CSV", csv, `statement-${month}.csv`)),
      months(statement),
      card(
        null,
        entries(statement),
        statement.warning && note(sentence(statement.warning)),
        note("Balances include reserved money. Months are in UTC.", !is_final && " This one is not over."),
      ),
      runs.length > 0 &&
        card(
          "Runs that have ended",
          table(RUNS, runs, { key: (job) => job.id }),
          runs.length === RUNS_MAX && note(`Only the last ${RUNS_MAX} are listed.`),
        ),
    ];
  }
  return { title: "Statement", load };
}
