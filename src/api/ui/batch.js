// Batches: the list of tags and maps, and the page of the jobs with one tag, of one map or in one pipeline.

import { amount } from "./amounts.js";
import { get, optional, orNull } from "./api.js";
import { h } from "./dom.js";
import { ago, between, count, duration, isStuck, reason, several, short, time, withShortIds, words } from "./format.js";
import { JOB_COLUMNS, MAY_CHANGE, changeAll, errorLine, groupAddress, raisedCalls, raisedLink } from "./jobs.js";
import { action, address, card, copyButton, facts, foreign, heading, link, note, table } from "./parts.js";
import { graph } from "./pipeline.js";
import { inWords, parts, progress, total } from "./progress.js";
import { sweepTable } from "./sweep.js";

/** @typedef {{tag?: string, pipeline?: string, map?: string, client?: string}} BatchFilter */
/** @typedef {Api["TaggedJobs"] | Api["MapJobs"]} Listed */

/** @param {Listed} batch */
const addressOf = (batch) =>
  address("batches", "tag" in batch ? { tag: batch.tag } : { map: batch.map, client: batch.client });

/** @param {Listed} batch */
const nameOf = (batch) => ("tag" in batch ? batch.tag : `${batch.name ?? "map"} (${batch.map})`);

/** @param {Listed} batch */
const remarks = (batch) => [
  batch.raised_calls > 0 && h("span.bad", {}, `; ${raisedCalls(batch.raised_calls)}`),
  "tag" in batch && batch.needs_update && h("span.warn", {}, "; needs an update"),
  "tag" in batch && batch.not_counted > 0 && h("span.warn", {}, `; ${count(batch.not_counted)} archived or removed`),
];

/** @type {Column<Listed>[]} */
const BATCHES = [
  { name: "Tag or map", cell: (batch) => h("span.clip", {}, link(addressOf(batch), foreign(nameOf(batch)))) },
  {
    name: "Progress",
    kind: "text",
    cell: (batch) => [progress(batch.counts), h("span.dim", {}, inWords(batch.counts)), remarks(batch)],
  },
  { name: "Submitted", kind: "number", cell: (batch) => ago(batch.last_submitted_at) },
];

/**
 * @param {Context} context
 * @returns {Page}
 */
export function batchesPage({ query: { tag, pipeline, map, client }, draw }) {
  if (tag || pipeline || map) return batchPage({ tag, pipeline, map, client }, draw);
  async function load() {
    const { batches, maps = [] } = await get("/jobs/summary");
    const all = [...batches, ...maps].sort((a, b) => b.last_submitted_at.localeCompare(a.last_submitted_at));
    const empty = "A batch is the jobs with one tag, or of one map. Submit several files, or use --tag.";
    return () => [heading("Batches"), card(null, table(BATCHES, all, { key: addressOf, empty }))];
  }
  return { title: "Batches", load };
}

/**
 * @param {BatchFilter} filter
 * @param {() => void} draw
 * @returns {Page}
 */
function batchPage(filter, draw) {
  const sweep = sweepTable(filter.tag ?? "", draw);
  const title = filter.tag ?? (filter.map ? `Map ${filter.map}` : "Pipeline");
  const members = filter.map ? filter : { ...filter, replaced: "false" };
  async function load() {
    const [summary, { jobs }, updates] = await Promise.all([
      get("/jobs/summary", members),
      get("/jobs", { ...members, state: "all", order: "newest", limit: 10 }),
      filter.tag ? optional(get("/batches", { tag: filter.tag })).then(orNull) : null,
    ]);
    const lists = updates?.batches ?? [];
    if (!jobs.length)
      return () => [
        heading(foreign(title)),
        faults(summary, lists, filter),
        note(
          "None of its jobs is in the nodes' memory. ",
          link(address("jobs", { tab: "ended", ...filter }), "Search the older jobs"),
        ),
      ];
    const { counts } = summary;
    const cancel = () =>
      unfinished(counts) > 0 && action("Cancel the rest", MAY_CHANGE, () => changeAll("cancel", filter));
    if (filter.tag && jobs[0].sweep?.name === filter.tag) {
      await sweep.load(counts, jobs[0].client);
      return () => [
        heading([h("span.dim", {}, "Sweep "), foreign(title)], cancel()),
        overall(summary, lists, filter),
        groups("Waiting", "waiting", summary, filter),
        sweep.view(),
      ];
    }
    const pipeline = orNull(await optional(get("/jobs/{id}/pipeline", { id: jobs[0].id })));
    const command = `ciro-coordinator job result --tag='${filter.tag?.replaceAll("'", "'\\''")}' --output-dir results`;
    return () => [
      heading(
        foreign(title),
        counts.failed > 0 && action("Retry failed jobs", MAY_CHANGE, () => changeAll("retry", filter)),
        cancel(),
        filter.tag && copyButton(command, "Copy download command"),
      ),
      faults(summary, lists, filter),
      overall(summary, lists, filter),
      groups("Failures", "failed", summary, filter),
      groups("Waiting", "waiting", summary, filter),
      pipeline && pipeline.jobs > 1 && card("Pipeline", graph(jobs[0].id, pipeline)),
      card(
        "Newest jobs",
        table(JOB_COLUMNS, jobs, { key: (job) => job.id }),
        h("p", {}, link(address("jobs", { tab: "all", ...members }), `All ${several(total(counts), "job")}`)),
      ),
    ];
  }
  return { title, load };
}

/**
 * Says why the batch's results are not what its counts suggest.
 * @param {Api["JobSummary"]} summary
 * @param {Api["BatchList"][]} lists
 * @param {BatchFilter} filter
 */
function faults({ outdated, outdated_reason, raised_calls }, lists, filter) {
  const removed = (/** @type {Api["BatchList"]} */ { missing, members, missing_names }) =>
    `Retention has removed ${count(missing)} of ${several(members, "job")}: ${missing_names.join(", ")}`;
  const causes = [
    ...(lists.some((list) => list.is_unfinished) ? ["An update still runs, or has ended early."] : []),
    ...lists.filter((list) => list.missing > 0).map(removed),
    ...(outdated > 0 ? [`The inputs of ${several(outdated, "job")} are outdated, because ${outdated_reason}.`] : []),
  ];
  return [
    causes.length > 0 &&
      h(
        "section.card.alarm",
        {},
        causes.map((cause) => h("p.lead", {}, foreign(withShortIds(cause)))),
        h("p", {}, "To repair the batch, repeat its submission with ", h("code", {}, "job submit --update"), "."),
      ),
    raised_calls > 0 && h("section.card.alarm", {}, h("p.lead", {}, raisedLink(raised_calls, filter))),
  ];
}

/**
 * Only an update tells the cluster how many members a batch has.
 * @param {Api["JobSummary"]} summary
 * @param {Api["BatchList"][]} lists
 */
function notCounted({ counts, totals }, lists) {
  const members = lists.reduce((sum, list) => sum + list.members, 0);
  if (!totals?.counted_since || (lists.length > 0 && members === total(counts))) return null;
  return `any jobs that ended before ${time(totals.counted_since)}, which have left memory`;
}

/** @param {Record<string, number>} counts */
const unfinished = (counts) => total(counts, ["pending", "assigned", "running"]);

/**
 * @param {Api["JobSummary"]} summary
 * @param {Api["BatchList"][]} lists
 * @param {Params} filter
 */
function overall(summary, lists, filter) {
  const { counts, totals, waiting } = summary;
  if (!totals) return null;
  const { left_secs, first_submitted_at: first, last_finished_at: last, checks } = totals;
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
      ["Not counted", notCounted(summary, lists)],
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
