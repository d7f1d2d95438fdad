// Batches: the list of tags, and the page of the jobs with one tag or in one pipeline.

import { amount } from "./amounts.js";
import { get, optional, orNull } from "./api.js";
import { h } from "./dom.js";
import { ago, between, count, duration, isStuck, reason, several, short, time, words } from "./format.js";
import { JOB_COLUMNS, MAY_CHANGE, changeAll, errorLine, groupAddress } from "./jobs.js";
import { action, address, card, copyButton, facts, foreign, heading, link, note, table } from "./parts.js";
import { graph } from "./pipeline.js";
import { inWords, parts, progress, total } from "./progress.js";

/** @type {Column<Api["TaggedJobs"]>[]} */
const BATCHES = [
  { name: "Tag", cell: ({ tag }) => h("span.clip", {}, link(address("batches", { tag }), foreign(tag))) },
  { name: "Progress", kind: "text", cell: ({ counts }) => [progress(counts), h("span.dim", {}, inWords(counts))] },
  { name: "Submitted", kind: "number", cell: (batch) => ago(batch.last_submitted_at) },
];

/**
 * @param {Context} context
 * @returns {Page}
 */
export function batchesPage({ query: { tag, pipeline } }) {
  if (tag || pipeline) return batchPage({ tag, pipeline });
  async function load() {
    const { batches } = await get("/jobs/summary");
    const empty = "A batch is the jobs with one tag. Submit several files, or use --tag.";
    return () => [heading("Batches"), card(null, table(BATCHES, batches, { key: (batch) => batch.tag, empty }))];
  }
  return { title: "Batches", load };
}

/**
 * @param {{tag?: string, pipeline?: string}} filter
 * @returns {Page}
 */
function batchPage(filter) {
  const title = filter.tag ?? "Pipeline";
  async function load() {
    const [summary, { jobs }] = await Promise.all([
      get("/jobs/summary", { ...filter, replaced: "false" }),
      get("/jobs", { ...filter, replaced: "false", state: "all", order: "newest", limit: 10 }),
    ]);
    if (!jobs.length)
      return () => [
        heading(foreign(title)),
        note(
          "None of its jobs is in the nodes' memory. ",
          link(address("jobs", { tab: "ended", ...filter }), "Search the older jobs"),
        ),
      ];
    const pipeline = orNull(await optional(get("/jobs/{id}/pipeline", { id: jobs[0].id })));
    const { counts } = summary;
    const command = `ciro-coordinator job result --tag='${filter.tag?.replaceAll("'", "'\\''")}' --output-dir results`;
    return () => [
      heading(
        foreign(title),
        counts.failed > 0 && action("Retry failed jobs", MAY_CHANGE, () => changeAll("retry", filter)),
        unfinished(counts) > 0 && action("Cancel the rest", MAY_CHANGE, () => changeAll("cancel", filter)),
        filter.tag && copyButton(command, "Copy download command"),
      ),
      overall(summary, filter),
      groups("Failures", "failed", summary, filter),
      groups("Waiting", "waiting", summary, filter),
      pipeline && pipeline.jobs > 1 && card("Pipeline", graph(jobs[0].id, pipeline)),
      card(
        "Newest jobs",
        table(JOB_COLUMNS, jobs, { key: (job) => job.id }),
        h("p", {}, link(address("jobs", { tab: "all", ...filter }), `All ${several(total(counts), "job")}`)),
      ),
    ];
  }
  return { title, load };
}

/** @param {Record<string, number>} counts */
const unfinished = (counts) => total(counts, ["pending", "assigned", "running"]);

/**
 * @param {Api["JobSummary"]} summary
 * @param {Params} filter
 */
function overall({ counts, totals, waiting }, filter) {
  if (!totals) return null;
  const { left_secs, first_submitted_at: first, last_finished_at: last, checks } = totals;
  const isCut = first != null && totals.counted_since != null && first <= totals.counted_since;
  const isMoving = left_secs != null && !waiting.some((group) => isStuck(group.reason));
  const links = parts(counts).map(({ name, jobs }) =>
    link(address("jobs", { tab: name, ...filter, replaced: "false" }), `${count(jobs)} ${name}`),
  );
  return card(
    null,
    h(
      "p.lead",
      {},
      `${count(counts.completed)} of ${several(total(counts), "job")} completed`,
      isMoving && `, about ${duration(Math.max(1, left_secs) * 1000)} left`,
    ),
    progress(counts),
    h("nav.groups", { "aria-label": "States" }, links),
    facts([
      [unfinished(counts) ? "Cost so far" : "Cost", amount(`${BigInt(totals.owed) + BigInt(totals.owed_for_checks)}`)],
      ["Not counted", isCut && `jobs that ended before ${time(totals.counted_since)}, which have left memory`],
      ["Of that for checks", total(checks) > 0 && amount(totals.owed_for_checks)],
      [
        "Checks",
        Object.entries(checks)
          .map(([name, jobs]) => `${count(jobs)} ${words(name)}`)
          .join(", ") || "none",
      ],
      ["Submitted", time(first)],
      ["Took", !unfinished(counts) && first && duration(between(first, last))],
    ]),
  );
}

/**
 * @param {string} title
 * @param {"failed" | "waiting"} tab
 * @param {Api["JobSummary"]} summary
 * @param {Params} filter
 */
function groups(title, tab, summary, filter) {
  /** @type {Column<Api["JobGroup"]>[]} */
  const columns = [
    {
      name: "Jobs",
      cell: (group) => link(groupAddress(group, tab, { ...filter, replaced: "false" }), several(group.count, "job")),
    },
    { name: "Type", cell: (group) => h("span.clip", {}, group.type) },
    {
      name: "Example",
      cell: (group) =>
        h("span.clip", {}, link(`#/jobs/${group.example_id}`, foreign(group.example_name ?? short(group.example_id)))),
    },
    {
      name: "Its reason",
      kind: "text",
      cell: (group) =>
        h(
          "span.clamp",
          {},
          tab === "failed" && group.example_error ? errorLine(group.example_error) : reason(group.reason),
        ),
    },
  ];
  return summary[tab].length > 0 && card(title, table(columns, summary[tab]));
}
