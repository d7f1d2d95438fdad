// One worker: its machine and what is reserved of it, its earnings, its reputation, and its jobs.

import { amount } from "./amounts.js";
import { get, optional, orNull, send } from "./api.js";
import { h } from "./dom.js";
import { ago, bytes, count, duration, several, short, time, words } from "./format.js";
import { JOB_COLUMNS } from "./jobs.js";
import {
  action,
  address,
  bar,
  card,
  copyButton,
  facts,
  foreign,
  heading,
  link,
  note,
  shortId,
  table,
} from "./parts.js";
import { failedAttempts, failingText } from "./worker-failures.js";
import { place, slots, trust, types, workerState } from "./workers.js";

const COLUMNS = JOB_COLUMNS.filter(({ name }) => !["Worker", "Cost"].includes(name));

/**
 * @param {Context} context
 * @returns {Page}
 */
export function workerPage({ id }) {
  const page = { title: `Worker ${short(id)}`, load };
  const failuresCard = failedAttempts();
  async function load() {
    const [worker, health, earnings, history, running, failures, status] = await Promise.all([
      get("/workers/{id}", { id }),
      get("/workers/{id}/health", { id }),
      get("/workers/{id}/earnings", { id }),
      get("/history/status").then((status) =>
        status.state === "connected" ? optional(get("/history/stats", { by: "worker", name: id })) : null,
      ),
      get("/jobs", { worker: id, state: "assigned,running", order: "oldest", limit: 20 }),
      get("/workers/failures", { worker: id }),
      get("/status"),
    ]);
    page.title = worker.name ?? page.title;
    const problems = [
      ...health.ailments.map(words),
      ...failures.failing.map((failing) => `This worker ${failingText(failing)}.`),
      ...worker.unavailable.map(({ type, reason, detail }) => `${type} is ${words(reason)}: ${detail}`),
    ];
    const change = worker.drained ? /** @type {const} */ ("resume") : "drain";
    const button = action(
      change === "drain" ? "Drain" : "Resume",
      ["operate"],
      () => send("POST", `/workers/{id}/${change}`, { id }),
      { key: "drain", question: worker.drained ? "Let this worker take jobs again?" : undefined },
    );
    const key = (/** @type {Job} */ job) => job.id;
    return () => [
      heading(
        [
          foreign(worker.name) ?? "Worker",
          " ",
          h("span.id.dim", {}, short(id)),
          " ",
          workerState(worker),
          " ",
          h("span.tag", {}, trust(worker)),
        ],
        copyButton(id, "Copy id"),
        button,
      ),
      problems.length > 0 &&
        h(
          "section.card.alarm",
          {},
          problems.map((text) => h("p", {}, foreign(text))),
        ),
      h(
        "div.columns",
        {},
        card("Reserved", reserved(worker)),
        card("Earnings", earned(worker, earnings, orNull(history)?.rows[0], !!status.currency)),
        card(worker.trusted ? "Machine" : "Machine, as claimed", machine(worker, health)),
      ),
      card(
        "Running jobs",
        table(COLUMNS, running.jobs, { key, empty: "It runs no job now." }),
        h("p", {}, link(address("jobs", { tab: "all", worker: id }), "All its jobs")),
      ),
      h(
        "div.columns.two",
        {},
        failuresCard(failures.attempts, health.reputation.failed),
        reputation(health.reputation),
      ),
    ];
  }
  return page;
}

/** @param {Api["Worker"]} worker */
function reserved(worker) {
  const { free, capabilities: has } = worker;
  const [cores, cards, memory] = [
    has.cpu_cores - free.cpus,
    has.gpu_count - free.gpus,
    Math.max(0, Math.round(has.ram_gb * 1024 - free.ram_mb)),
  ];
  return facts([
    ["Slots", slots(worker)],
    ["CPUs", bar(cores, has.cpu_cores, `${+cores.toFixed(2)} of ${has.cpu_cores}`)],
    ["Memory", bar(memory, has.ram_gb * 1024, `${+(memory / 1024).toFixed(1)} of ${bytes(has.ram_gb * 2 ** 30)}`)],
    [
      worker.trusted ? "GPUs" : "GPUs, as claimed",
      has.gpu_count ? bar(cards, has.gpu_count, `${cards} of ${has.gpu_count}`) : "none",
    ],
    ["Model", has.gpu_count > 0 && [foreign(has.gpu_model), `, ${bytes(has.gpu_memory_gb * 2 ** 30)}`]],
  ]);
}

/**
 * @param {Api["Worker"]} worker
 * @param {Api["Earnings"]} earnings
 * @param {Maybe<Api["HistoryCount"]>} history
 * @param {boolean} hasChain
 */
function earned(worker, { amount: recent, jobs, since, totals }, history, hasChain) {
  const isOnChain = hasChain || totals.paid !== "0" || totals.owed !== "0";
  const byHand = totals.by_hand;
  /** @type {[string, Child][]} */
  const onChain = [
    ["Owed", amount(totals.owed)],
    ["Of that parked", totals.parked !== "0" && amount(totals.parked)],
    ["Unsettled, not paid on chain", amount(totals.unsettled)],
    ["From credit, owed", amount(byHand?.owed)],
  ];
  return [
    h("p.figure", {}, amount(isOnChain ? totals.paid : (byHand?.owed ?? "0"))),
    note(isOnChain ? "paid on chain, before the contract's fee" : "owed from clients' credit, to be paid by hand"),
    facts([
      ...(isOnChain ? onChain : []),
      ["Paid by hand", amount(byHand?.paid)],
      ["Held for checks", totals.held !== "0" && amount(totals.held)],
      ["Prices of recent jobs", since ? `${amount(recent)} for ${several(jobs, "job")} since ${time(since)}` : "none"],
      ["Prices in the history", history && `${amount(history.price)} for ${several(history.completed, "job")}`],
      ["Paid to", worker.payout_address ? h("span.id", {}, worker.payout_address) : "no account"],
    ]),
  ];
}

/**
 * @param {Api["Worker"]} worker
 * @param {Api["WorkerHealth"]} health
 */
function machine(worker, { heartbeat }) {
  const usage = (/** @type {Maybe<number>} */ part) => part != null && bar(part, 1, `${Math.round(part * 100)} %`);
  return facts([
    ["Job types", types(worker)],
    ["Region", place(worker)],
    ["CPUs", usage(heartbeat?.cpu_usage)],
    ["Memory", usage(heartbeat?.memory_usage)],
    ["GPUs", usage(heartbeat?.gpu_usage)],
    [
      "Last seen",
      heartbeat ? `${ago(heartbeat.at)}, up for ${duration(heartbeat.uptime_secs * 1000)}` : "never by this node",
    ],
    ["Version", foreign(worker.version)],
  ]);
}

/** @param {Api["Reputation"]} reputation */
function reputation({ score, changes, completed, failed, lost, banned_until }) {
  /** @type {Column<Api["ReputationChange"]>[]} */
  const columns = [
    { name: "Job", cell: (change) => shortId(change.job_id, "jobs") },
    {
      name: "Event",
      kind: "text",
      cell: ({ fact, times }) => `${words(fact)}${times > 1 ? `, ${count(times)} times` : ""}`,
    },
    { name: "Change", kind: "number", cell: ({ delta }) => (delta > 0 ? `+${delta}` : delta) },
    { name: "When", kind: "number", cell: (change) => ago(change.at) },
  ];
  const newest = [...changes].sort((a, b) => b.at.localeCompare(a.at)).slice(0, 5);
  return card(
    "Reputation",
    facts([
      ["Score", bar(score, 1000, `${score} of 1,000`)],
      ["Jobs", `${count(completed)} completed, ${count(failed)} failed, ${count(lost)} lost`],
      ["Banned until", time(banned_until)],
    ]),
    table(columns, newest, { empty: "It has not changed yet." }),
  );
}
