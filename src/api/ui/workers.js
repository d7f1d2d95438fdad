// The list of workers.

import { get } from "./api.js";
import { h } from "./dom.js";
import { ago, count } from "./format.js";
import { address, bar, card, foreign, heading, link, namedLink, state, table, tabs } from "./parts.js";

const ROWS = 100;

/** @param {Api["Worker"]} worker */
export function slots({ jobs_running, max_parallel_jobs }) {
  const busy = Math.min(jobs_running, max_parallel_jobs);
  const waiting = jobs_running > busy ? `, ${jobs_running - busy} waiting` : "";
  return bar(busy, max_parallel_jobs, `${busy} of ${max_parallel_jobs}${waiting}`);
}

/** @param {Api["Worker"]} worker */
export const place = ({ location }) => foreign([location.region, location.country].filter(Boolean).join(", "));

/** @param {Api["Worker"]} worker */
export function types({ capabilities, unavailable }) {
  const one = (/** @type {string} */ type) =>
    unavailable.some((off) => off.type === type) ? state("paused", type) : type;
  return capabilities.job_types.map((type) => h("span.tag", {}, one(type)));
}

/** @param {Api["Worker"]} worker */
export const trust = ({ trusted, blocked }) => (trusted ? "trusted" : blocked ? "blocked" : "stranger");

/**
 * A drained worker stays drained while it is offline, unhealthy or banned.
 * @param {Api["Worker"]} worker
 */
export const workerState = (worker) => [
  state(worker.state),
  worker.drained && worker.state !== "draining" && [" ", state("drained")],
];

/** @type {Column<Api["Worker"]>[]} */
export const WORKER_COLUMNS = [
  { name: "Worker", cell: (worker) => namedLink(worker.id, worker.name, "workers") },
  { name: "State", cell: workerState },
  { name: "Trust", kind: "extra", cell: trust },
  { name: "Slots in use", cell: slots },
  { name: "Job types", kind: "text", cell: (worker) => h("span.clamp", {}, types(worker)) },
  { name: "Free GPUs", kind: "number", cell: (worker) => worker.capabilities.gpu_count > 0 && worker.free_gpus },
  {
    name: "GPUs",
    kind: "extra",
    cell: ({ capabilities: has, trusted }) =>
      has.gpu_count > 0 && h("span.clip", {}, `${trusted ? "" : "claims "}${has.gpu_count} × `, foreign(has.gpu_model)),
  },
  { name: "Region", kind: "extra", cell: (worker) => h("span.clip", {}, place(worker)) },
  { name: "Reputation", kind: "number.extra", cell: (worker) => worker.reputation },
  { name: "Last seen", kind: "number.extra", cell: (worker) => ago(worker.last_heartbeat_at) },
];

/**
 * @param {Context} context
 * @returns {Page}
 */
export function workersPage({ query }) {
  const shown = query.state ?? "active";
  async function load() {
    const [status, list] = await Promise.all([
      get("/status"),
      get("/workers", { state: shown, limit: ROWS, cursor: query.cursor }),
    ]);
    const all = Object.values(status.workers).reduce((sum, workers) => sum + workers, 0);
    const { offline, banned } = status.workers;
    const counts = Object.entries({ active: all - offline - banned, offline, banned, all });
    return () => [
      heading("Workers"),
      tabs(
        "States",
        counts.map(([name, workers]) => [
          [name[0].toUpperCase() + name.slice(1), h("span.count", {}, count(workers))],
          address("workers", { state: name }),
          name === shown,
        ]),
      ),
      card(
        null,
        table(WORKER_COLUMNS, list.workers, {
          key: (worker) => worker.id,
          empty:
            shown === "active"
              ? "No worker is active. Start one with ciro-worker --coordinator HOST."
              : "There is no such worker.",
        }),
        list.next_cursor &&
          h("p", {}, link(address("workers", { state: shown, cursor: list.next_cursor }), `Next ${ROWS}`)),
      ),
    ];
  }
  return { title: "Workers", load };
}
