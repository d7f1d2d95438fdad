// Who holds the cluster's GPUs, and who waits for them. Every token that may submit can see this page.

import { can, get } from "./api.js";
import { h } from "./dom.js";
import { bytes, several } from "./format.js";
import { address, bar, card, foreign, heading, link, namedLink, note, state, table } from "./parts.js";

/** @param {{gpus?: Maybe<number>, cpus?: Maybe<number>}} parts those without a value are left out */
const inWords = ({ gpus, cpus }) =>
  [gpus != null && several(gpus, "GPU"), cpus != null && `${cpus} ${cpus === 1 ? "CPU" : "CPUs"}`]
    .filter(Boolean)
    .join(" and ");

/** @param {Api["Resources"]} resources */
const amounts = ({ gpus, cpus }) => inWords({ gpus: gpus || null, cpus: cpus || null });

/** @param {Api["ClientShare"]} share */
const gpuLoad = ({ gpu_percent, idle_gpus }) =>
  gpu_percent != null && `${gpu_percent}%${idle_gpus ? ` (${idle_gpus} idle)` : ""}`;

/** @type {Column<Api["WorkerUsage"]>[]} */
const WORKERS = [
  { name: "Worker", cell: (worker) => namedLink(worker.id, worker.name, "workers") },
  {
    name: "State",
    cell: (worker) => [
      state(worker.state),
      worker.owners_gpus > 0 && ` owner uses ${several(worker.owners_gpus, "GPU")}`,
    ],
  },
  {
    name: "Held GPUs",
    cell: ({ usage: { held, total } }) => total.gpus > 0 && bar(held.gpus, total.gpus, `${held.gpus} of ${total.gpus}`),
  },
  { name: "Free GPUs", kind: "number", cell: ({ usage }) => usage.total.gpus > 0 && usage.free.gpus },
  { name: "Free CPUs", kind: "number.extra", cell: ({ usage }) => usage.free.cpus },
  { name: "GPU model", kind: "extra", cell: (worker) => h("span.clip", {}, foreign(worker.gpu_model)) },
  { name: "GPU memory", kind: "number.extra", cell: ({ gpu_memory_mb: mb }) => mb > 0 && bytes(mb * 2 ** 20) },
];

/** @type {Column<Api["ClientShare"]>[]} */
const CLIENTS = [
  { name: "Client", cell: ({ client }) => h("span.clip", {}, foreign(client) ?? "Jobs without a token") },
  { name: "GPUs", kind: "number", cell: ({ held }) => held.gpus },
  { name: "GPUs busy", kind: "number", cell: gpuLoad },
  { name: "CPUs", kind: "number", cell: ({ held }) => held.cpus },
  { name: "Preemptible", kind: "extra", cell: ({ preemptible }) => amounts(preemptible) },
  { name: "Limit", kind: "text", cell: ({ limit }) => inWords(limit) || "none" },
];

/** @type {Column<Api["QueuePlace"]>[]} */
const QUEUE = [
  { name: "Job", cell: (place) => namedLink(place.job_id, place.name, "jobs") },
  { name: "Client", kind: "extra", cell: (place) => h("span.clip", {}, foreign(place.client)) },
  { name: "Needs", kind: "text", cell: (place) => amounts(place.needs) + (place.preemptible ? ", preemptible" : "") },
  { name: "Jobs ahead", kind: "number", cell: (place) => place.ahead },
];

/** @param {Api["Shares"]} shares */
function summary({ cluster: { total, held, free }, own }) {
  const key = total.gpus > 0 ? "gpus" : "cpus";
  const usage = `The cluster has ${inWords({ [key]: total[key] })}: ${held[key]} held, ${free[key]} free.`;
  const limit = own && inWords(own.limit);
  const preemptible = own && amounts(own.preemptible);
  return card(
    null,
    h("p.lead", {}, usage),
    own &&
      h(
        "p",
        {},
        `You hold ${amounts(own.held) || "nothing"}${preemptible && ` (${preemptible} preemptible)`}, `,
        limit ? `and your limit is ${limit}.` : "and you have no limit.",
        gpuLoad(own) && ` The load of your GPUs is ${gpuLoad(own)}.`,
      ),
  );
}

/** @param {Api["Shares"]} shares */
function queue({ queue: places, waiting }) {
  const more = waiting - places.length;
  return card(
    "Queue",
    table(QUEUE, places, { key: (place) => place.job_id, empty: "You can see no job that has a place in the queue." }),
    more > 0 && note(link(address("jobs", { state: "pending" }), several(more, "other waiting job"))),
  );
}

/** @returns {Page} */
export function sharesPage() {
  async function load() {
    const shares = await get("/shares");
    const mayBeHidden = !shares.public && !can("read");
    return () => [
      heading("Shares"),
      summary(shares),
      card(
        "Workers",
        table(WORKERS, shares.workers, { key: (worker) => worker.id, empty: "No worker is registered." }),
        shares.workers_omitted > 0 && note(`The list leaves out ${several(shares.workers_omitted, "worker")}.`),
      ),
      card(
        "Clients",
        table(CLIENTS, shares.clients, {
          empty: mayBeHidden ? "The holdings of other clients are private." : "No client holds anything.",
        }),
        shares.clients_omitted > 0 && note(`The list leaves out ${several(shares.clients_omitted, "client")}.`),
      ),
      queue(shares),
    ];
  }
  return { title: "Shares", load };
}
