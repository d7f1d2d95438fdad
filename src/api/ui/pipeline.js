// A pipeline as a graph of its stages, from top to bottom, and the relatives of one job.

import { h } from "./dom.js";
import { count, several, short } from "./format.js";
import { errorLine } from "./jobs.js";
import { address, card, foreign, link, note, state, table } from "./parts.js";
import { inWords, progress, total } from "./progress.js";

/** Stages that are drawn side by side. The others of a level are listed below them. */
const ABREAST = 4;

/** @param {Api["Relative"]} job */
const named = ({ id, name }) => link(`#/jobs/${id}`, foreign(name ?? short(id)));

/**
 * @param {string} id a job of the pipeline
 * @param {Api["Pipeline"]} pipeline
 */
export function graph(id, { stages }, marksJob = false) {
  const levels = [...new Set(stages.map(({ level }) => level))].map((level) =>
    stages.filter((it) => it.level === level),
  );
  /** @param {Api["PipelineStage"]} stage */
  const middle = (stage) => {
    const row = levels[stage.level];
    return (100 * ((row.indexOf(stage) % ABREAST) + 0.5)) / Math.min(row.length, ABREAST);
  };
  /** @param {Api["PipelineStage"]} stage */
  const edges = (stage) =>
    stage.after
      .map((place) => stages[place])
      .filter(({ level }) => level === stage.level - 1)
      .map((parent) =>
        h("path", { d: `M${middle(parent)} 0C${middle(parent)} 8 ${middle(stage)} 2 ${middle(stage)} 10` }),
      );
  /** @param {Api["PipelineStage"]} stage */
  const box = ({ level, type, counts, after, has_this_job }) => {
    const earlier = after.map((place) => stages[place]).filter((parent) => parent.level < level - 1);
    const href = address("jobs", { tab: counts.failed ? "failed" : "all", pipeline: id, level, type });
    return h(
      "a.stage",
      { href, "aria-current": marksJob && has_this_job && "step" },
      h("span.spread", {}, h("b", {}, type), several(total(counts), "job")),
      progress(counts),
      h(
        "span.dim",
        {},
        inWords(counts),
        earlier.length > 0 && `; also after ${[...new Set(earlier.map((it) => it.type))].join(", ")}`,
      ),
    );
  };
  const rows = levels.map((row, level) => [
    level > 0 &&
      h("svg.edges", { viewBox: "0 0 100 10", preserveAspectRatio: "none", "aria-hidden": "true" }, row.map(edges)),
    h("div.level", {}, row.map(box)),
  ]);
  return h("nav", { "aria-label": "Stages" }, rows);
}

/** @type {Column<Api["Relative"]>[]} */
const COLUMNS = [
  { name: "Job", kind: "text", cell: named },
  { name: "Type", cell: (job) => h("span.clip", {}, job.type) },
  { name: "State", cell: (job) => state(job.state) },
];

/**
 * @param {string} title
 * @param {Api["Relatives"]} relatives
 */
const relativesOf = (title, { count: all, jobs }) =>
  all > 0 &&
  h(
    "details",
    { key: title },
    h("summary", {}, `${title} ${several(all, "job")}`),
    table(COLUMNS, jobs),
    all > jobs.length && note(`The stages above lead to the other ${count(all - jobs.length)}.`),
  );

/**
 * @param {string} id
 * @param {Maybe<Api["Pipeline"]>} pipeline
 */
export function pipelineCard(id, pipeline) {
  if (!pipeline || pipeline.jobs < 2) return null;
  return card(
    "Pipeline",
    graph(id, pipeline, true),
    relativesOf("This job comes after", pipeline.parents),
    relativesOf("It comes before", pipeline.children),
    h("p", {}, link(address("batches", { pipeline: id }), `Progress and cost of all ${count(pipeline.jobs)} jobs`)),
  );
}

/** @param {Api["Relatives"]} causes */
export function causesCard({ count: all, jobs }) {
  const item = (/** @type {Api["Relative"]} */ job) =>
    h(
      "li",
      {},
      named(job),
      ` (${job.type}) `,
      job.state === "failed" && job.error ? errorLine(job.error) : "was cancelled",
    );
  return h(
    "section.card.alarm",
    {},
    h("p.lead", {}, `The job did not run, because ${several(all, "job")} before it did not complete.`),
    h("ul", {}, jobs.map(item)),
  );
}
