// Kafka, the chain, callbacks and the database: their states, alarms, and what waits for a decision.

import { STRK, amount } from "./amounts.js";
import { get, send } from "./api.js";
import { h } from "./dom.js";
import { ago, bytes, count, duration, time, withShortIds, words } from "./format.js";
import { action, address, card, facts, foreign, heading, link, note, shortId, state, table } from "./parts.js";

const ROWS = 20;

/**
 * @param {Context} context its `letters` and `parked` are the cursors of these lists
 * @returns {Page}
 */
export function connectionsPage({ query }) {
  /** @type {Api["DeadLetter"] | null} */
  let replayed = null;
  const replay = async (/** @type {string} */ id) =>
    (replayed = await send("POST", "/kafka/dead-letter-queue/{id}/replay", { id }));

  async function load() {
    const callbacks = (/** @type {string} */ callback) => get("/jobs", { callback, order: "newest", limit: 5 });
    const [kafka, letters, chain, parked, history, waiting, givenUp] = await Promise.all([
      get("/kafka/status"),
      get("/kafka/dead-letter-queue", { limit: ROWS, cursor: query.letters }),
      get("/blockchain/status"),
      get("/blockchain/dead-letter-queue", { limit: ROWS, cursor: query.parked }),
      get("/history/status"),
      callbacks("waiting"),
      callbacks("given_up"),
    ]);
    return () => [
      heading("Connections"),
      h(
        "div.columns.two",
        {},
        kafkaCard(kafka),
        chainCard(chain),
        historyCard(history),
        callbacksCard([...givenUp.jobs, ...waiting.jobs]),
      ),
      (letters.size > 0 || replayed) &&
        card(
          "Dead letters",
          replayed &&
            h(
              "p",
              { role: "status" },
              `Dead letter ${replayed.id} was sent back to ${replayed.topic}. `,
              "If it fails again, it returns at the end of the list with a new number.",
            ),
          table(letterColumns(replay), letters.entries, { key: (letter) => letter.id, empty: "None is left here." }),
          pages(letters, query, "letters"),
        ),
      parked.size > 0 &&
        card(
          "Parked stages of settlement",
          table(STAGES, parked.entries, { key: (stage) => stage.id, empty: "None is left here." }),
          pages(parked, query, "parked"),
        ),
    ];
  }
  return { title: "Connections", load };
}

/**
 * @param {{size: number, entries: unknown[], next_cursor?: Maybe<string>}} list
 * @param {Record<string, string>} query
 * @param {string} name that of the list's cursor in the query
 */
function pages({ size, entries, next_cursor }, query, name) {
  if (size === entries.length) return null;
  const to = (/** @type {Maybe<string>} */ cursor) => address("connections", { ...query, [name]: cursor });
  return note(
    `These are ${entries.length} of ${count(size)}, the oldest first. `,
    query[name] && [link(to(null), "First page"), " "],
    next_cursor && link(to(next_cursor), "Next page"),
  );
}

/**
 * @param {string} name
 * @param {{state: string, alarms: {detail: string}[]}} status
 * @param {Child} howToEnable
 * @param {[string, Child][]} pairs
 */
function connection(name, { state: now, alarms }, howToEnable, pairs) {
  return h(
    "section.card",
    { key: name, "aria-label": name },
    h("h2.spread", {}, name, state(now)),
    alarms.map(({ detail }) => h("p.problem", {}, withShortIds(detail))),
    now === "disabled" ? note(howToEnable) : facts(pairs),
  );
}

/** @param {Api["KafkaStatus"]} kafka */
function kafkaCard(kafka) {
  return connection(
    "Kafka",
    kafka,
    ["To take jobs from Kafka and publish their results, set ", h("code", {}, "kafka.enabled"), "."],
    [
      ["Brokers", (kafka.brokers.length ? kafka.brokers : kafka.bootstrap_servers).join(", ")],
      ["Topics", kafka.topics && `${kafka.topics.jobs} in, ${kafka.topics.results} out`],
      ["Records to read", count(kafka.intake.reduce((sum, partition) => sum + (partition.lag ?? 0), 0))],
      ["Events to deliver", count(kafka.undelivered)],
      ["Dead letters", count(kafka.dead_letters)],
    ],
  );
}

/** @param {Api["BlockchainStatus"]} chain */
function chainCard(chain) {
  return connection(
    "Starknet",
    chain,
    ["To pay workers through the Job Manager contract, set ", h("code", {}, "blockchain.enabled"), "."],
    [
      ["Chain", chain.chain_id && `${chain.chain_id}, block ${count(chain.block_number)}`],
      ["Contract", h("span.id", {}, chain.job_manager_address)],
      ["Balance", amount(chain.balance, STRK)],
      ["Fees this hour", amount(chain.fees.spent_this_hour, STRK)],
      ["Events to settle", count(chain.unsettled)],
      ["Transactions pending", count(chain.pending_transactions)],
      ["Parked stages", count(chain.parked)],
    ],
  );
}

/** @param {Api["HistoryStatus"]} history */
function historyCard(history) {
  return connection(
    "PostgreSQL",
    history,
    ["To keep old jobs and statistics, set ", h("code", {}, "database_url"), "."],
    [
      ["Complete until", time(history.complete_until)],
      ["Behind by", duration(history.lag_ms)],
      ["Jobs to write", count(history.unwritten)],
      [
        "Kept for it",
        history.backlog_bytes != null && `${bytes(history.backlog_bytes)} of ${bytes(history.backlog_limit_bytes)}`,
      ],
      ["Jobs lost", count(history.lost)],
    ],
  );
}

/** @param {Job[]} jobs */
function callbacksCard(jobs) {
  /** @type {Column<Job>[]} */
  const columns = [
    { name: "Job", cell: (job) => shortId(job.id, "jobs") },
    { name: "Callback", cell: (job) => state(job.callback?.state ?? "") },
    { name: "Error", kind: "text", cell: (job) => words(job.callback?.error ?? "") },
    { name: "Since", kind: "number", cell: (job) => ago(job.callback?.at) },
  ];
  const all = (/** @type {string} */ callback) =>
    link(address("jobs", { tab: "all", callback }), `All that are ${words(callback)}`);
  return card(
    "Callbacks",
    table(columns, jobs, { key: (job) => job.id, empty: "No callback waits, and none was given up." }),
    jobs.length > 0 && h("p", {}, all("waiting"), " · ", all("given_up")),
  );
}

/** @type {(replay: (id: string) => Promise<unknown>) => Column<Api["DeadLetter"]>[]} */
const letterColumns = (replay) => [
  { name: "Number", cell: (letter) => letter.id },
  {
    name: "Record",
    kind: "extra",
    cell: ({ topic, partition, offset }) => h("span.id.clip", {}, `${topic}/${partition}/${offset}`),
  },
  {
    name: "Reason",
    kind: "text",
    cell: ({ code, message, attempts, replaying }) => [
      h("b", {}, words(code)),
      ": ",
      foreign(message),
      attempts > 1 && h("div.dim", {}, `It has failed ${count(attempts)} times.`),
      replaying && h("div.dim", {}, "It is being sent back to its topic."),
    ],
  },
  { name: "First failed", kind: "number", cell: (letter) => ago(letter.failed_at) },
  {
    name: "Actions",
    kind: "number",
    cell: ({ id }) =>
      h(
        "div.actions",
        {},
        action("Replay", ["operate"], () => replay(id), { key: `replay ${id}` }),
        action("Drop", ["operate"], () => send("DELETE", "/kafka/dead-letter-queue/{id}", { id }), {
          key: `drop letter ${id}`,
          question: `Drop dead letter ${id}? Its record will not become a job.`,
        }),
      ),
  },
];

/** @type {Column<Api["ParkedStage"]>[]} */
const STAGES = [
  { name: "Number", cell: (stage) => stage.id },
  { name: "Job", cell: (stage) => shortId(stage.job_id, "jobs") },
  { name: "Stage", cell: (stage) => stage.stage },
  { name: "Reason", kind: "text", cell: (stage) => foreign(stage.reason) },
  { name: "When", kind: "number", cell: (stage) => ago(stage.parked_at) },
  {
    name: "Actions",
    kind: "number",
    cell: ({ id }) =>
      h(
        "div.actions",
        {},
        action("Retry", ["operate"], () => send("POST", "/blockchain/dead-letter-queue/{id}/retry", { id }), {
          key: `retry ${id}`,
        }),
        action("Drop", ["admin"], () => send("DELETE", "/blockchain/dead-letter-queue/{id}", { id }), {
          key: `drop stage ${id}`,
          question: `Drop stage ${id}? It will never be settled.`,
        }),
      ),
  },
];
