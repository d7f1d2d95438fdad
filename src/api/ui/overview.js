// The overview: what needs a person, the numbers of jobs, the last day in charts, and the last failures.

import { amount } from "./amounts.js";
import { can, get, me, optional, orNull } from "./api.js";
import { chart } from "./chart.js";
import { h } from "./dom.js";
import { ago, count, dated, duration, isStuck, reason, sentence, several, short, withShortIds } from "./format.js";
import { JOB_COLUMNS, endedJobs, failureOf, groupAddress, raisedCalls } from "./jobs.js";
import { address, card, foreign, heading, link, note, state, table, tabs } from "./parts.js";
import { failingText } from "./worker-failures.js";

const SERIES =
  "jobs_completed_total,jobs_failed_total,jobs_pending,jobs_running,job_wait_p50_seconds,job_wait_p95_seconds,raft_term";
const POINTS = 120;
/** @type {Record<string, number>} */
const RANGES = { "15 minutes": 900, hour: 3600, day: 86400 };

/** @typedef {import("./chart.js").Point} Point */

/** @type {Record<string, string>} */
const PAGE_OF_COMPONENT = {
  workers: "#/workers",
  kafka: "#/connections",
  blockchain: "#/connections",
  database: "#/connections",
  tokens: "#/access",
};

/** @type {Column<Api["Balance"]>[]} */
const BALANCES = [
  { name: "Client", cell: ({ client }) => link(address("jobs", { tab: "all", client }), foreign(client)) },
  { name: "Available", kind: "number", cell: ({ available }) => amount(available) },
  { name: "Reserved", kind: "number", cell: ({ reserved }) => amount(reserved) },
  { name: "Spent", kind: "number", cell: ({ spent }) => amount(spent) },
  {
    name: "More",
    kind: "text",
    cell: ({ client, vault }) => [
      link(address("statement", { client }), "Statement"),
      vault && [" ", link(address("wallet", { client }), "Deposits")],
    ],
  },
];

/** The list lacks the caller's own balance until its first credit or deposit. */
async function visibleBalances() {
  const listed = orNull(await optional(get("/balances")))?.balances ?? [];
  const isMissing = me?.prepaid && listed.every(({ client }) => client !== me?.client);
  const own = isMissing ? orNull(await optional(get("/balance"))) : null;
  return own ? [own, ...listed] : listed;
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function overviewPage({ query }) {
  const range = Object.hasOwn(RANGES, query.range) ? query.range : "day";
  async function load() {
    const [status, health, summary, failed, balances, letters, failures] = await Promise.all([
      get("/status"),
      get("/health"),
      get("/jobs/summary"),
      endedJobs({ state: "failed" }, 10),
      visibleBalances(),
      can("read") ? get("/kafka/dead-letter-queue", { limit: 1 }) : null,
      can("read") ? get("/workers/failures") : null,
    ]);
    const step = Math.max(10, Math.ceil(Math.min(status.uptime_secs, RANGES[range]) / POINTS));
    const from = new Date(Date.parse(status.started_at) + (status.uptime_secs - RANGES[range]) * 1000).toISOString();
    const trend = can("metrics") ? orNull(await optional(get("/metrics/history", { name: SERIES, step, from }))) : null;
    const series = /** @type {Maybe<{series: Record<string, Point[]>}>} */ (/** @type {unknown} */ (trend))?.series;
    const columns = JOB_COLUMNS.filter(({ name }) => !["State", "Cost"].includes(name));
    const empty = summary.raised_calls ? "No job has failed as a whole." : "No job has failed.";
    return () => [
      heading("Overview"),
      tiles(can("read") ? status.jobs : summary.counts, can("read") ? status.workers : null),
      attention([
        ...ofNodes(health),
        letters && ofLetters(letters),
        ...(failures ? ofWorkers(status.workers, failures.failing) : []),
        ...ofJobs(summary),
      ]),
      balances.length > 0 && card("Balances", table(BALANCES, balances, { key: (balance) => balance.client })),
      series &&
        tabs(
          "Range of the charts",
          Object.keys(RANGES).map((name) => [`Last ${name}`, address("", { range: name }), name === range]),
        ),
      series && charts(series),
      card("Last failures", table(columns, failed.jobs, { key: (job) => job.id, empty })),
    ];
  }
  return { title: "Overview", load };
}

/**
 * @param {Record<string, number>} jobs
 * @param {Record<string, number> | null} workers
 */
function tiles(jobs, workers) {
  /** @type {(label: Child, number: number, href: string) => Element} */
  const tile = (label, number, href) => h("a.tile", { href }, h("b", {}, count(number)), " ", label);
  const of = (/** @type {string} */ name, /** @type {string} */ tab, more = 0) =>
    tile(state(name), jobs[name] + more, address("jobs", { tab }));
  return h(
    "div.tiles",
    {},
    of("running", "running", jobs.assigned),
    of("pending", "waiting"),
    of("failed", "failed"),
    of("completed", "completed"),
    of("cancelled", "cancelled"),
    workers && tile(state("online", "workers online"), workers.online + workers.busy, "#/workers"),
  );
}

/** @param {Child[]} items */
function attention(items) {
  const list = items.some(Boolean) && h("ul.attention", {}, items);
  return card("Needs attention", list || note(state("healthy", "Nothing needs attention.")));
}

/** @type {(sign: Child, href: Maybe<string>, text: string, when?: Child) => Element} */
const item = (sign, href, text, when) =>
  h("li", {}, sign, href ? link(href, text) : h("span", {}, text), h("span.dim", {}, when));

/**
 * A client gets no details, and is told only what keeps the node from serving it.
 * @param {Api["Health"]} health
 */
function ofNodes(health) {
  const ill = Object.entries(health.components).filter(
    ([, { status, detail }]) => status === "unhealthy" || (status === "degraded" && detail),
  );
  return [
    me?.warning && item(state("degraded", "token"), null, sentence(me.warning)),
    ...ill.map(([name, { status, detail }]) =>
      item(
        state(status, name),
        can("read") ? (PAGE_OF_COMPONENT[name] ?? "#/cluster") : null,
        withShortIds(detail) || "This node is unhealthy. Tell the cluster's operator.",
      ),
    ),
  ];
}

/** @param {Api["DeadLetterList"]} letters */
const ofLetters = ({ size, last_failed_at }) =>
  size > 0 &&
  item(
    state("failed", "kafka"),
    "#/connections",
    `${several(size, "dead letter")} to replay or drop`,
    last_failed_at && `last ${ago(last_failed_at)}`,
  );

/**
 * @param {Record<string, number>} counts
 * @param {Api["FailingWorker"][]} failing
 */
const ofWorkers = ({ unhealthy }, failing) => [
  unhealthy > 0 &&
    item(
      state("unhealthy", "workers"),
      address("workers", { state: "unhealthy" }),
      several(unhealthy, "unhealthy worker"),
    ),
  ...failing.map((worker) =>
    item(
      state("failed", "worker"),
      `#/workers/${worker.worker_id}`,
      `${worker.worker_name ?? short(worker.worker_id)} ${failingText(worker)}`,
      `last ${ago(worker.last_failed_at)}`,
    ),
  ),
];

/** @param {Api["JobGroup"]} group */
function subjectOf({ count, type, example_name, example_project }) {
  if (!example_project || !example_name) return `${several(count, "job")} of type ${type}`;
  return `The run ${example_name}${count > 1 ? `, and ${count - 1} more` : ""}`;
}

/** @param {Api["JobSummary"]} summary */
function ofJobs(summary) {
  return [
    ...summary.waiting
      .filter((group) => isStuck(group.reason))
      .slice(0, 5)
      .map((group) =>
        item(
          state("degraded", "waiting"),
          `#/jobs/${group.example_id}`,
          `${subjectOf(group)}: ${reason(group.reason)}`,
          `first ${ago(group.oldest_at)}`,
        ),
      ),
    ...summary.failed
      .slice(0, 5)
      .map((group) =>
        item(
          state("failed"),
          groupAddress(group, "failed"),
          `${subjectOf(group)}: ${failureOf(group)}`,
          `first ${ago(group.oldest_at)}`,
        ),
      ),
    ...(summary.raised_calls > 0
      ? [
          item(
            state("failed", "raised"),
            address("jobs", { tab: "completed", raised: "true" }),
            raisedCalls(summary.raised_calls),
          ),
        ]
      : []),
  ];
}

/**
 * A counter as its growth per minute.
 * @param {Point[]} points
 * @returns {Point[]}
 */
const perMinute = (points) =>
  points
    .slice(1)
    .map(([at, total], place) => [
      at,
      (Math.max(0, (total ?? 0) - (points[place][1] ?? 0)) * 60000) / (at - points[place][0]),
    ]);

/** @param {Record<string, Point[]>} series */
function charts(series) {
  // Term 0 is the time before the first leader.
  const terms = series.raft_term.filter(([, term]) => term);
  const marks = terms.filter(([, term], place) => place > 0 && term !== terms[place - 1][1]).map(([at]) => at);
  const options = {
    marks,
    time: (/** @type {number} */ at) => dated(at, { timeStyle: "short" }),
    value: (/** @type {number} */ of) => count(+of.toFixed(1)),
  };
  const ends = [
    { name: "completed", colour: "good", points: perMinute(series.jobs_completed_total) },
    { name: "failed", colour: "bad", points: perMinute(series.jobs_failed_total) },
  ];
  const open = [
    { name: "waiting", colour: "dim", points: series.jobs_pending },
    { name: "running", colour: "blue", points: series.jobs_running },
  ];
  const waits = [
    { name: "median", colour: "blue", points: series.job_wait_p50_seconds },
    { name: "95th percentile", colour: "warn", points: series.job_wait_p95_seconds },
  ];
  return h(
    "div.columns",
    {},
    card("Jobs ended per minute", chart(ends, options)),
    card("Unfinished jobs", chart(open, options)),
    card("Wait for a worker", chart(waits, { ...options, value: (secs) => duration(secs * 1000) })),
  );
}
