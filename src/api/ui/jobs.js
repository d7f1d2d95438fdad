// The list of jobs: tabs, filters, groups by reason, and changes to many jobs at once.

import { cost } from "./amounts.js";
import { Refusal, get, optional, orNull, send } from "./api.js";
import { shortCommand } from "./commands.js";
import { h } from "./dom.js";
import { ago, between, count, duration, isStuck, reason, several, short, withShortIds, words } from "./format.js";
import {
  action,
  address,
  card,
  confirmed,
  field,
  foreign,
  heading,
  link,
  namedLink,
  note,
  state,
  submitted,
  table,
  tabs,
} from "./parts.js";
import { plainName, plainText } from "./terminal.js";

const ROWS = 50;
const ROWS_MAX = 1000;
const FILTERS = [
  "id",
  "search",
  "reason",
  "pipeline",
  "level",
  "type",
  "client",
  "tag",
  "worker",
  "error",
  "exit_code",
  "callback",
  "replaced",
  "map",
  "raised",
  "since",
  "until",
];
export const MAY_CHANGE = ["operate", "submit"];

/** @type {Record<string, {name: string, state: string, empty: string}>} */
const TABS = {
  running: { name: "Running", state: "assigned,running", empty: "No job is running." },
  waiting: { name: "Waiting", state: "pending", empty: "No job waits for a worker." },
  failed: { name: "Failed", state: "failed", empty: "No job has failed." },
  completed: { name: "Completed", state: "completed", empty: "No job has completed yet." },
  cancelled: { name: "Cancelled", state: "cancelled", empty: "No job was cancelled." },
  ended: { name: "Ended", state: "completed,failed,cancelled", empty: "No job has ended yet." },
  all: { name: "All", state: "all", empty: "There is no job yet. Submit one, and it appears here." },
};

/** @param {Job} job */
const hasEnded = (job) => job.finished_at != null;

/** The cluster adds this line after the cause. */
const NOT_RESUMABLE = /\nthe job is not resumable, .*$/;

/**
 * The code of an error, and the last line of its text, where commands usually name the cause.
 * @param {NonNullable<Job["error"]>} error
 */
export function errorLine(error) {
  if (error.code === "parent_failed") return reason(error.code);
  const lines = plainText(error.detail).replace(NOT_RESUMABLE, "").trim().split("\n");
  return [
    error.exit_code == null ? words(error.code) : `exit code ${error.exit_code}`,
    lines.length > 1 || error.exit_code == null ? [": ", foreign(withShortIds(lines.at(-1) ?? ""))] : null,
  ];
}

/** @param {number} calls */
export const raisedCalls = (calls) => `${several(calls, "call")} raised an exception`;

/**
 * Such jobs have completed, so no list of failures has them.
 * @param {number} calls
 * @param {Params} filter
 */
export const raisedLink = (calls, filter = {}) =>
  link(address("jobs", { ...filter, tab: "completed", raised: "true" }), `${raisedCalls(calls)} in completed jobs`);

/** @param {Job} job */
function why({ error, reason: code, state, raised_calls }) {
  if (raised_calls) return h("span.bad", {}, raisedCalls(raised_calls));
  return code ? reason(code) : error && !["completed", "cancelled"].includes(state) && errorLine(error);
}

/**
 * A job whose calls have raised has completed for the cluster, but not for its client.
 * @param {Job} job
 */
export const jobState = (job) => state(job.state === "completed" && job.raised_calls ? "raised" : job.state);

/**
 * @param {Job} job
 * @param {Job[]} jobs
 */
const commandOf = ({ run, sweep }, jobs) =>
  sweep ? sweep.values.map((values) => values.join(" ")).join("; ") : shortCommand(run?.command ?? "", jobs);

/**
 * @param {Job} job
 * @param {Job[]} jobs
 */
const commandAndReason = (job, jobs) => [
  job.run && h("code.clamp", { title: plainName(job.run.command) }, foreign(plainName(commandOf(job, jobs)))),
  why(job) && h("span.clamp", {}, why(job)),
];

/** @type {Column<Job>[]} */
export const JOB_COLUMNS = [
  { name: "Job", cell: (job) => namedLink(job.id, job.name, "jobs") },
  {
    name: "Type",
    cell: ({ run, type }) => h("span.clip", {}, run ? ["run of ", foreign(plainName(run.project))] : type),
  },
  { name: "State", cell: jobState },
  { name: "Details", kind: "text", cell: commandAndReason },
  { name: "Client", kind: "extra", cell: (job) => h("span.clip", {}, foreign(job.client ?? job.client_address)) },
  { name: "GPUs", kind: "number.extra", cell: (job) => job.resources?.gpus || null },
  { name: "Worker", kind: "extra", cell: (job) => namedLink(job.worker_id, job.worker_name, "workers") },
  {
    name: "Cost",
    kind: "number.extra",
    cell: (job) => (job.state === "completed" || job.used_ms != null || (!!job.run && !hasEnded(job))) && cost(job),
  },
  {
    name: "Time",
    kind: "number",
    cell: (job) =>
      hasEnded(job)
        ? ago(job.finished_at)
        : duration(Math.floor(between(job.started_at ?? job.queued_at) / 1000) * 1000),
  },
];

/**
 * Finished jobs, last ended first. A page by ends may stop early, so the newest jobs in memory fill it.
 * @param {Params} filter
 * @param {number} limit
 */
export async function endedJobs(filter, limit) {
  const ended = await optional(get("/jobs", { ...filter, limit, order: "ended" }));
  const found = orNull(ended);
  if (found && (found.jobs.length === limit || !found.next_cursor)) return { ...found, refusal: null };
  const newest = await get("/jobs", { ...filter, limit, order: "newest" });
  const jobs = [...new Map([...(found?.jobs ?? []), ...newest.jobs].map((job) => [job.id, job])).values()];
  jobs.sort((a, b) => `${b.finished_at}`.localeCompare(`${a.finished_at}`));
  const older = found
    ? await optional(get("/jobs", { ...filter, limit: 1, order: "ended", cursor: found.next_cursor }))
    : ended;
  return {
    jobs: jobs.slice(0, limit),
    next_cursor: newest.next_cursor,
    refusal: older instanceof Refusal ? older : null,
  };
}

/**
 * @param {Api["JobGroup"]} group
 * @param {"waiting" | "failed"} tab
 * @param {Params} filter
 */
export const groupAddress = ({ type, reason, exit_code }, tab, filter = {}) =>
  address("jobs", { ...filter, tab, type, ...(tab === "failed" ? { error: reason, exit_code } : { reason }) });

/** @param {Api["JobGroup"]} group */
export const failureOf = (group) => (group.exit_code == null ? reason(group.reason) : `exit code ${group.exit_code}`);

/**
 * @param {"cancel" | "retry"} change
 * @param {Params} filter
 * @param {string[]} [ids]
 */
export async function changeAll(change, filter, ids) {
  /** @type {(params: Params) => Promise<Api["JobsChanged"]>} */
  const post = (params) => send("POST", `/jobs/${change}`, { ...filter, ...params }, ids && { ids });
  const { matched } = await post({ dry_run: "true" });
  if (!matched) throw new Refusal({ detail: `There is no job to ${change}.` });
  const runs = change === "retry" ? (await post({ dry_run: "true", run: "true" })).matched : 0;
  if (runs)
    throw new Refusal({
      detail: `Nothing was retried, because that includes ${several(runs, "run")}, which would be paid for again.`,
      hint: "Select only the other jobs. `ciro run --from NAME` continues a run from its files.",
    });
  const verb = change === "cancel" ? "Cancel" : "Retry";
  if (
    !(await confirmed(
      `${verb} ${several(matched, "job")}${filter.type ? ` of type ${filter.type}` : ""}?`,
      `${verb} ${several(matched, "job")}`,
    ))
  )
    return false;
  let [cursor, refused, detail] = /** @type {[Maybe<string>, number, Maybe<string>]} */ ([null, 0, null]);
  do {
    const part = await post({ cursor });
    [cursor, refused, detail] = [part.next_cursor, refused + part.refused, detail ?? part.first_refusal];
  } while (cursor);
  if (refused) throw new Refusal({ detail: `${several(refused, "job")} stayed as before: ${detail}` });
  return true;
}

/** Whether the user points at the list, works in it, or has selected text there. */
function isInUse() {
  const list = document.querySelector(".jobs tbody");
  const selection = getSelection();
  return (
    !!list &&
    (list.matches(":hover, :focus-within") || (!selection?.isCollapsed && list.contains(selection?.anchorNode ?? null)))
  );
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function jobsPage({ query, draw }) {
  const tab = Object.hasOwn(TABS, query.tab) ? query.tab : "running";
  const filter = Object.fromEntries(FILTERS.filter((name) => query[name]).map((name) => [name, query[name]]));
  const params = { ...filter, state: TABS[tab].state };
  /** @type {Set<string>} */
  const ticked = new Set();
  /** @type {Job[]} */
  let rows = [];
  let [limit, mayMove] = [ROWS, true];

  async function list() {
    if (["failed", "completed", "cancelled", "ended"].includes(tab) && !filter.pipeline)
      return endedJobs(params, limit);
    const order = filter.id ? "id" : tab === "all" ? "newest" : "oldest";
    return { ...(await get("/jobs", { ...params, limit, order })), refusal: null };
  }

  /**
   * While the list is in use its rows stay in their places. The first that have left the answer are read one by one.
   * @param {Job[]} jobs
   */
  async function arrange(jobs) {
    if (mayMove || !(ticked.size || isInUse())) return void ([rows, mayMove] = [jobs, false]);
    const current = new Map(jobs.map((job) => [job.id, job]));
    const missing = rows.filter((job) => !current.has(job.id) && !hasEnded(job)).slice(0, 5);
    for (const job of await Promise.all(missing.map(({ id }) => optional(get("/jobs/{id}", { id })))))
      if (!(job instanceof Refusal)) current.set(job.id, job);
    rows = rows.map((job) => current.get(job.id) ?? job);
  }

  /** @param {"cancel" | "retry"} change */
  function buttons(change) {
    const verb = change === "cancel" ? "Cancel" : "Retry";
    const run = async () => {
      if (!(await changeAll(change, params, ticked.size ? [...ticked] : undefined))) return;
      ticked.clear();
      mayMove = true;
    };
    return action(ticked.size ? `${verb} ${ticked.size} selected` : `${verb} all that match`, MAY_CHANGE, run, {
      key: change,
    });
  }

  /** @type {Column<Job>} */
  const tick = {
    name: "Select",
    kind: "tick",
    cell: ({ id }) => {
      const onchange = () => (ticked.delete(id) || ticked.add(id), draw());
      return h("input", {
        type: "checkbox",
        "aria-label": `Select job ${short(id)}`,
        checked: ticked.has(id),
        "data-controlled": true,
        onchange,
      });
    },
  };

  const show = (/** @type {number} */ more) => () => {
    [limit, mayMove] = [limit + more, true];
    dispatchEvent(new Event("reload"));
  };

  async function load() {
    const [summary, { jobs, next_cursor, refusal }] = await Promise.all([get("/jobs/summary", filter), list()]);
    if (filter.id && jobs.length === 1 && !next_cursor && !rows.length) location.replace(`#/jobs/${jobs[0].id}`);
    await arrange(jobs);
    const unseen = jobs.filter((job) => !rows.some((row) => row.id === job.id)).length;
    const empty = Object.keys(filter).length ? "No job matches these filters." : TABS[tab].empty;
    return () => [
      heading(
        "Jobs",
        ["running", "waiting", "all"].includes(tab) && buttons("cancel"),
        ["failed", "all"].includes(tab) && buttons("retry"),
      ),
      tabBar(tab, filter, summary.counts),
      filterForm(tab, filter),
      groups(tab, summary, filter),
      tab === "failed" && summary.raised_calls > 0 && note(raisedLink(summary.raised_calls, filter)),
      h(
        "div.jobs",
        {},
        card(
          null,
          h("div.unseen", {}, unseen > 0 && h("button.quiet", { onclick: show(0) }, `${unseen} new`)),
          table([tick, ...JOB_COLUMNS], rows, { key: (job) => job.id, empty }),
          next_cursor &&
            (limit < ROWS_MAX
              ? h("button.more", { onclick: show(ROWS) }, "More")
              : note(`Only the first ${count(limit)} are shown. Add a filter.`)),
          refusal && note(`Older jobs are missing: ${refusal.message}`),
        ),
      ),
    ];
  }
  return { title: "Jobs", load };
}

/**
 * @param {string} current
 * @param {Params} filter
 * @param {Record<string, number>} counts
 */
function tabBar(current, filter, counts) {
  const sum = (/** @type {string} */ states) =>
    Object.entries(counts).reduce(
      (all, [name, jobs]) => all + (states === "all" || states.includes(name) ? jobs : 0),
      0,
    );
  const label = (/** @type {(typeof TABS)[string]} */ { name, state }) => [
    name,
    h("span.count", {}, count(sum(state))),
  ];
  return tabs(
    "States",
    Object.entries(TABS).map(([tab, about]) => [label(about), address("jobs", { ...filter, tab }), tab === current]),
  );
}

/**
 * @param {string} tab
 * @param {Params} filter
 */
function filterForm(tab, filter) {
  const typed = ["search", "type", "client", "tag"];
  const apply = submitted((values) => (location.hash = address("jobs", { ...filter, ...values, tab })));
  const removal = (/** @type {string} */ name) =>
    h(
      "a.chip",
      { href: address("jobs", { ...filter, [name]: null, tab }), title: "Remove this filter" },
      `${words(name)}: `,
      foreign(["worker", "pipeline"].includes(name) ? short(`${filter[name]}`) : `${filter[name]}`),
      " ×",
    );
  const inputs = typed.map((name) =>
    field(name === "search" ? "Name" : name[0].toUpperCase() + name.slice(1), name, { value: filter[name] }),
  );
  return h("form.filters", { onsubmit: apply }, inputs, h("button", {}, "Filter"), Object.keys(filter).map(removal));
}

/**
 * @param {string} tab
 * @param {Api["JobSummary"]} summary
 * @param {Params} filter
 */
function groups(tab, summary, filter) {
  if ((tab !== "waiting" && tab !== "failed") || !summary[tab].length) return null;
  const chip = (/** @type {Api["JobGroup"]} */ group) => {
    const colour = tab === "failed" || isStuck(group.reason) ? "bad" : "dim";
    return link(
      groupAddress(group, tab, filter),
      h(`b.${colour}`, {}, count(group.count)),
      ` ${group.type}: ${tab === "failed" ? failureOf(group) : reason(group.reason)}`,
    );
  };
  return h("nav.groups", { "aria-label": "Reasons" }, summary[tab].slice(0, 8).map(chip));
}
