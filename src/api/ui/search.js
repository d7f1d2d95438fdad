// The results of the search box: jobs, workers and a batch. A single match opens at once.

import { can, get } from "./api.js";
import { h } from "./dom.js";
import { JOB_COLUMNS } from "./jobs.js";
import { address, card, foreign, heading, link, note, table } from "./parts.js";
import { WORKER_COLUMNS } from "./workers.js";

const ROWS = 20;

/**
 * @param {Context} context
 * @returns {Page}
 */
export function searchPage({ query: { text: search = "" } }) {
  const shownAt = location.hash;
  async function load() {
    const [named, byId, { workers }] = await Promise.all([
      get("/jobs", { search, order: "newest", limit: ROWS }),
      // This also finds archived jobs.
      /^([\da-f]-?){6,32}$/i.test(search) ? get("/jobs", { id: search, limit: ROWS }) : { jobs: [] },
      can("read") ? get("/workers", { search, state: "all", limit: ROWS }) : { workers: [] },
    ]);
    const jobs = [...new Map([...byId.jobs, ...named.jobs].map((job) => [job.id, job])).values()];
    if (jobs.length + workers.length === 1 && location.hash === shownAt)
      location.replace(jobs.length ? `#/jobs/${jobs[0].id}` : `#/workers/${workers[0].id}`);
    return () => [
      heading(["Search: ", foreign(search)]),
      jobs.some((job) => job.tags.includes(search)) &&
        card("Batch", link(address("batches", { tag: search }), foreign(search))),
      workers.length > 0 && card("Workers", table(WORKER_COLUMNS, workers, { key: (worker) => worker.id })),
      card(
        "Jobs",
        table(JOB_COLUMNS, jobs, {
          key: (job) => job.id,
          empty: "No job in the nodes' memory has this name, project, command, tag, type or id.",
        }),
        named.next_cursor
          ? h("p", {}, link(address("jobs", { tab: "all", search }), "All jobs that match"))
          : !jobs.length && note("The command line also searches the archive: job list --search TEXT"),
      ),
    ];
  }
  return { title: "Search", load };
}
