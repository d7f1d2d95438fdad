// One job: its reason first, then its attempts, log, market, files and fields.

import { amount, cost, withAmounts } from "./amounts.js";
import { can, get, isBehindCiroUi, optional, orNull, send, urlOf } from "./api.js";
import { h } from "./dom.js";
import {
  between,
  bytes,
  clock,
  duration,
  fileName,
  sentence,
  several,
  short,
  time,
  withShortIds,
  words,
} from "./format.js";
import { checkCard } from "./job-check.js";
import { jobLog } from "./job-log.js";
import { market, noteWorkerNames, waiting, workerLink } from "./job-market.js";
import { jobOutput } from "./job-output.js";
import { MAY_CHANGE, jobState, raisedCalls } from "./jobs.js";
import {
  action,
  address,
  card,
  copyButton,
  download,
  facts,
  foreign,
  heading,
  link,
  note,
  shortId,
  state,
  table,
} from "./parts.js";
import { causesCard, pipelineCard } from "./pipeline.js";
import { runCard, runFiles } from "./run.js";
import { plainName, plainText } from "./terminal.js";
import { utilizationCard } from "./utilization.js";

/**
 * @param {Context} context
 * @returns {Page}
 */
export function jobPage({ id, query, draw }) {
  const log = jobLog(id, query, draw);
  /** @type {ReturnType<typeof jobOutput> | ReturnType<typeof runFiles> | undefined} */
  let files;
  const page = { title: `Job ${short(id)}`, load };

  async function load() {
    const [job, why, status, pipeline] = await Promise.all([
      get("/jobs/{id}", { id }),
      get("/jobs/{id}/explain", { id }),
      get("/jobs/{id}/status", { id }),
      optional(get("/jobs/{id}/pipeline", { id })).then(orNull),
    ]);
    const used = job.resources && orNull(await optional(get("/jobs/{id}/utilization", { id })));
    noteWorkerNames(why);
    page.title = job.name ?? page.title;
    files ??= job.run ? runFiles(id, draw) : jobOutput(id, draw);
    const output = files;
    output.follow(job);
    log.follow(job, why.attempts);
    const title = () => [
      job.run && h("span.dim", {}, "Run "),
      job.name ? foreign(job.name) : !job.run && "Job",
      " ",
      h("span.id.dim", {}, short(id)),
      " ",
      jobState(job),
    ];
    if (query.log)
      return () => [heading(title(), link(`#/jobs/${id}`, "Back to the job")), log.view(job, why.attempts)];
    return () => [
      heading(title(), buttons(job, pipeline?.causes.jobs ?? [])),
      runCard(job),
      pipeline?.causes.count
        ? causesCard(pipeline.causes)
        : job.state !== "completed" || job.kept_by === "history" || job.check
          ? summary(job, why, status)
          : null,
      job.raised_calls
        ? h("section.card.alarm", {}, h("p.lead", {}, `${raisedCalls(job.raised_calls)}. The log has the traceback.`))
        : null,
      job.state === "pending" && waiting(why),
      h(
        "div.split",
        {},
        h(
          "div",
          {},
          job.run && log.view(job, why.attempts, "savedLog" in output ? output.savedLog() : null),
          output.view(job),
          used && utilizationCard(job, used.points),
          pipelineCard(id, pipeline),
          timeline(job, why),
          !job.run && log.view(job, why.attempts),
          market(job, why),
        ),
        h(
          "div",
          {},
          !job.run && checkpoint(job),
          checkCard(job),
          card("Details", details(job)),
          !job.run && inputs(job),
          h("details.card", {}, h("summary", {}, "JSON"), h("pre", { tabindex: 0 }, JSON.stringify(job, null, 2))),
        ),
      ),
    ];
  }
  return page;
}

/**
 * A run is neither retried nor copied: it would begin again, overwrite what it has saved, and be paid twice.
 * @param {Job} job
 * @param {Api["Relative"][]} causes the job would fail again at once, so these are retried, and it follows
 */
function buttons({ id, name, state, finished_at, kept_by, check_of, run }, causes) {
  const mayRepeat = kept_by === "nodes" && !run;
  const hasSubmission = mayRepeat && !check_of;
  const failed = causes.filter((cause) => cause.state === "failed");
  const retry = (/** @type {{id: string}} */ job) => send("POST", "/jobs/{id}/retry", { id: job.id });
  return [
    !finished_at &&
      action("Cancel job", MAY_CHANGE, () => send("DELETE", "/jobs/{id}", { id }), {
        question: run && name ? `Cancel the run ${plainName(name)}?` : `Cancel job ${short(id)}?`,
      }),
    state === "failed" && mayRepeat && !causes.length && action("Retry job", MAY_CHANGE, () => retry({ id })),
    failed.length > 0 &&
      action(`Retry ${several(failed.length, "failed job")} before it`, MAY_CHANGE, () =>
        Promise.all(failed.map(retry)),
      ),
    finished_at &&
      hasSubmission &&
      can("submit") &&
      h("a.button", { href: address("submit", { again: id }) }, "Run again"),
    copyButton(id, "Copy id"),
    !isBehindCiroUi() &&
      copyButton(`curl -s --oauth2-bearer "$CIRO_TOKEN" ${urlOf("/jobs/{id}", { id })}`, "Copy as curl"),
  ];
}

/**
 * @param {Job} job
 * @param {Api["Explanation"]} why
 * @param {Api["JobStatus"]} status
 */
function summary({ error, state, kept_by }, why, { progress, progress_message }) {
  const shown = ["completed", "cancelled"].includes(state) ? null : error;
  // The error follows in its own box.
  const withIds = shown?.detail ? why.detail.replace(`: ${shown.detail} (${shown.code})`, "") : why.detail;
  const detail = withIds.replace(/12D3KooW\w{44}/g, (id) => why.worker_names[id] ?? id);
  const isAboutAmounts = ["price_too_low", "balance_low", "awaits_cheaper_worker"].includes(why.reason);
  return h(
    state === "failed" ? "section.card.alarm" : "section.card",
    {},
    h("p.lead", {}, foreign(sentence(withShortIds(isAboutAmounts ? withAmounts(detail) : detail)))),
    state === "running" &&
      progress != null &&
      h("p", {}, h("progress", { value: progress, "aria-label": "Progress" }), " ", foreign(progress_message)),
    shown?.detail && [
      h("h2", {}, `${state === "failed" ? "Error" : "Last error"}: ${words(shown.code)}`),
      h("pre.whole", {}, plainText(shown.detail)),
    ],
    kept_by === "history" && note("Only the history has this job. Its output, log and bids are no longer kept."),
  );
}

/**
 * One bar for each attempt: hatched while the job waited for it, solid while it ran.
 * @param {Job} job
 * @param {Api["Explanation"]} why
 */
function timeline(job, { attempts, history }) {
  const [start, whole] = [job.submitted_at, Math.max(1, between(job.submitted_at, job.finished_at))];
  /** @type {(kind: string, from: string, to: Maybe<string>) => Element} */
  const span = (kind, from, to) => {
    const x = Math.min(99.4, (100 * between(start, from)) / whole);
    return h(`rect.${kind}`, {
      x: `${x}%`,
      width: `${Math.max(0.6, (100 * between(from, to)) / whole)}%`,
      height: "100%",
      rx: 2,
    });
  };
  const queuedBefore = (/** @type {string} */ at) =>
    history.filter((line) => line.state === "pending" && line.at <= at).at(-1)?.at ?? start;
  /** @type {(label: Child, spans: Child, text: Child) => Element} */
  const row = (label, spans, text) =>
    h("li", {}, h("span", {}, label), h("svg", { "aria-hidden": "true" }, spans), h("span.dim", {}, text));
  const rows = attempts.map(({ attempt, worker_id, awarded_at, ended_at, outcome: ending }) => {
    const outcome = ending === "completed" && job.raised_calls ? "raised" : ending;
    const isBad = ["failed", "raised"].includes(outcome);
    const [awarded, colour] = [
      awarded_at ?? start,
      !ended_at ? "blue" : ["completed", "voted"].includes(outcome) ? "good" : isBad ? "bad" : "dim",
    ];
    const spans = [span("hatched", queuedBefore(awarded), awarded), span(colour, awarded, ended_at)];
    const text = [
      `waited ${duration(between(queuedBefore(awarded), awarded))}, ran ${duration(between(awarded, ended_at))} on `,
      workerLink(worker_id),
    ];
    return row([`${attempt}. `, state(outcome)], spans, text);
  });
  if (job.state === "pending" || !attempts.length) {
    const since = queuedBefore(job.finished_at ?? "9");
    rows.push(
      row(
        state("pending", job.finished_at ? "never ran" : "waiting"),
        span("hatched", since, job.finished_at),
        `waited ${duration(between(since, job.finished_at))}`,
      ),
    );
  }
  return card(
    "Attempts",
    h("ol.timeline", {}, rows),
    h("div.axis.dim", {}, h("span", {}, clock(start)), h("span", {}, `+ ${duration(whole)}`)),
  );
}

/** @param {Job} job */
function checkpoint(job) {
  const { saved, save_every_secs, state, checkpoint_warnings = [] } = job;
  if (!save_every_secs || (state === "completed" && !checkpoint_warnings.length)) return null;
  const warnings = checkpoint_warnings.map((warning) => h("p", {}, "Warning: ", foreign(warning)));
  const givesWay = job.preemptible ? " It is preemptible, so it may be saved and stopped to make room for others." : "";
  const every = `Its outputs are saved every ${duration(save_every_secs * 1000)}.${givesWay}`;
  if (!saved) return card("Checkpoint", note(`There is none yet. ${every}`), ...warnings);
  const url = urlOf("/files/{sha256}", { sha256: saved.sha256 });
  return card(
    "Checkpoint",
    note(`From ${time(saved.saved_at)}. ${every}`),
    ...warnings,
    h("div.actions", {}, download(`Download ${bytes(saved.size)}`, url, fileName(job, "saved.tar"), ["submit"])),
  );
}

/** @param {Job} job */
function inputs({ input, files = [], shared = [], name, finished_at }) {
  const all = [
    ...(input.uri === "ciro:" ? [{ ...input, name: name ?? "input", unpack: false }] : []),
    ...files.filter((file) => !file.output_of),
    ...shared,
  ];
  /** @type {Column<(typeof all)[number]>[]} */
  const columns = [
    { name: "File", kind: "text", cell: (file) => foreign(file.name) },
    {
      name: "Size",
      kind: "number",
      cell: (file) =>
        download(
          `${bytes(file.size)}`,
          urlOf("/files/{sha256}", { sha256: file.sha256 }),
          file.name + (file.unpack ? ".tar" : ""),
          ["submit"],
        ),
    },
  ];
  return (
    all.length > 0 &&
    card("Input files", table(columns, all), finished_at && note("Files are removed some days after their last use."))
  );
}

/** @param {Job} job */
function details(job) {
  const { resources, container, callback, settlement } = job;
  const filtered = (/** @type {string} */ name, /** @type {Maybe<string>} */ value) =>
    value && link(address("jobs", { tab: "all", [name]: value }), foreign(value));
  const { workers, ...limits } = job.requirements;
  const required = Object.entries(limits).filter(([, value]) => `${value}` !== "" && value !== 0 && value != null);
  return facts([
    ["Id", h("span.id", {}, job.id)],

    ["Type", filtered("type", job.type)],
    ["Client", filtered("client", job.client)],
    ["Account", filtered("client", job.client_address)],
    [
      "Tags",
      job.tags.length > 0 && job.tags.map((tag) => h("span.tag", {}, link(address("batches", { tag }), foreign(tag)))),
    ],
    ["Map", job.map && link(address("batches", { map: job.map, client: job.client }), foreign(job.map))],
    ["Image", container && h("code", {}, foreign([container.image, ...container.args].join(" ")))],
    [
      "Variables",
      job.env &&
        Object.entries(job.env).map(([name, value]) => h("div", {}, h("code", {}, foreign(`${name}=${value}`)))),
    ],
    ["Secrets", job.secret_names?.join(", ")],
    [
      "Reserves",
      resources &&
        [
          resources.gpus && `${several(resources.gpus, "GPU")} ${resources.gpu_model ?? ""}`.trim(),
          resources.cpus && several(resources.cpus, "CPU"),
          resources.ram_mb && bytes(resources.ram_mb * 2 ** 20),
        ]
          .filter(Boolean)
          .join(", "),
    ],
    ["Requires", foreign(required.map(([name, value]) => `${words(name)} ${value}`).join(", "))],
    [
      "Input",
      [
        bytes(job.input.size),
        job.input.uri && !job.input.uri.startsWith("ciro:") && [" from ", foreign(job.input.uri)],
      ],
    ],
    [
      "Only on",
      !!(workers?.trusted || workers?.only.length) && [
        workers.trusted && "trusted workers ",
        workers.only.map((id) => [shortId(id, "workers"), " "]),
      ],
    ],
    ["Not on", !!workers?.except.length && workers.except.map((id) => [shortId(id, "workers"), " "])],
    ["Priority", `${job.priority} of 10`],
    ["Trusted worker", job.worker_id && (job.worker_trusted ? "yes" : "no")],
    ["Checks job", job.check_of && shortId(job.check_of, "jobs")],
    ["Redundancy", job.redundancy > 1 && `${job.redundancy} workers`],
    ["Cost", job.free ? "nothing: the job is free, because no balance pays for it" : cost(job)],
    ["Tokens", job.tokens && `${job.tokens.input} in, ${job.tokens.output} out`],
    ["Metered", !job.free && job.metered && job.price && `${amount(job.price)} for the whole timeout`],
    ["Hourly part", !job.free && job.hourly_part && `${amount(job.hourly_part)} of a bid of ${amount(job.price)}`],
    [job.free ? "Time used" : "Time paid for", duration(job.used_ms ?? job.paid_for_ms)],
    [
      "Bill",
      !job.free &&
        job.used_ms != null &&
        download("Receipt", urlOf("/jobs/{id}/receipt", { id: job.id }), fileName(job, "receipt.json")),
    ],
    ["Highest price", amount(job.max_price)],
    [
      "Price factor",
      job.max_price_factor != null && (job.max_price_factor ? `${job.max_price_factor} × the going price` : "no limit"),
    ],
    ["Submitted", `${time(job.submitted_at)}, by ${job.source}`],
    ["Deadline", time(job.deadline)],
    ["Ended", time(job.finished_at)],
    ["Callback", callback && [state(callback.state), callback.error && ` ${words(callback.error)}`]],
    [
      "Settlement",
      settlement.state && [
        state(settlement.state),
        settlement.paid && ` paid ${amount(settlement.paid)}`,
        settlement.parked?.join(", "),
      ],
    ],
    ["Payment", settlement.settled && h("span.id", {}, settlement.settled.transaction_hash)],
    ["Trace id", h("span.id", {}, job.id.replaceAll("-", ""))],
  ]);
}
