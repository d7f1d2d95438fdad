// The form for new jobs: one for a text, or one for each file. With `again`, it begins with the values of that job.

import { symbol } from "./amounts.js";
import { Refusal, get, send } from "./api.js";
import { h } from "./dom.js";
import { bytes, several } from "./format.js";
import {
  act,
  address,
  card,
  confirmed,
  field,
  foreign,
  heading,
  note,
  problem,
  refusalOf,
  submitted,
} from "./parts.js";
import { fromAdvice } from "./run.js";
import { earlierInput, hex, inputFields, invalid, otherFields, valuesOf } from "./submission.js";

/** @typedef {import("./submission.js").Values} Values */

const TRUST = {
  "": "Any worker, unchecked",
  check: "Any worker; trusted workers check a sample",
  redundancy: "Three workers; the majority counts",
  trusted: "Only trusted workers",
};

/**
 * The inputs that this tab has submitted, by job.
 * @type {Map<string, Blob>}
 */
const inputs = new Map();

const random = (/** @type {number} */ size) => hex(crypto.getRandomValues(new Uint8Array(size)));

/**
 * @param {Context} context
 * @returns {Page}
 */
export function submitPage({ query, draw }) {
  /** @type {File[]} */
  let files = [];
  /** @type {Api["JobType"][]} */
  let types = [];
  /** @type {Job | undefined} */
  let earlier;
  /** @type {Maybe<object>} */
  let keptInput;
  /** @type {Values} */
  let initial = {};
  let [step, type] = ["", ""];
  // The same job gets the same key, so sending it again after a lost answer makes no second job.
  const [keys, newTag] = [new Map(), `upload-${new Date().toISOString().slice(0, 10)}-${random(2)}`];
  const tell = (/** @type {string} */ text) => ((step = text), draw());
  const add = (/** @type {Maybe<FileList>} */ more) => ((files = [...files, ...(more ?? [])]), draw());

  /**
   * @param {object} fields
   * @param {Maybe<Blob>} input without one, that of the earlier job
   */
  async function submitOne(fields, input, prefix = "") {
    const source = input ? await inputFields(input, (text) => tell(prefix + text)) : keptInput;
    if (!source) throw invalid("payload", "Give the input again: nodes do not show that of the earlier job.");
    const job = { ...fields, ...source };
    const text = prefix + JSON.stringify(job);
    if (!keys.has(text)) keys.set(text, random(16));
    /** @type {Job} */
    const { id } = await send("POST", "/jobs", {}, job, { "idempotency-key": keys.get(text) });
    if (input) inputs.set(id, input);
    return id;
  }

  /** @param {Values} values */
  async function submit(values) {
    const fields = otherFields(values);
    const question = `No worker runs the type ${type}, so the job will wait until one does.`;
    if (!types.some((known) => known.type === type) && !(await confirmed(question, "Submit anyway"))) return;
    if (files.length < 2) {
      const input = files[0] ?? (earlier && !values.payload ? inputs.get(earlier.id) : new Blob([values.payload]));
      location.hash = `#/jobs/${await submitOne({ name: files[0]?.name, ...fields }, input)}`;
      return;
    }
    const tags = fields.tags ?? [newTag];
    for (const [place, file] of files.entries()) {
      const prefix = `File ${place + 1} of ${files.length}. `;
      tell(place ? `${prefix}The ones before it are submitted, with the tag ${tags[0]}.` : prefix);
      await submitOne({ ...fields, tags, name: file.name }, file, prefix);
    }
    location.hash = address("batches", { tag: tags[0] });
  }

  /** @type {typeof field} */
  function input(label, name, attributes, tag) {
    const refusal = refusalOf("submit");
    const isWrong = refusal instanceof Refusal && refusal.problem.field?.split(/[.[]/)[0] === name;
    return field(label, name, { "aria-invalid": isWrong && "true", value: initial[name], ...attributes }, tag);
  }

  function dropZone() {
    const onchange = (/** @type {Event} */ { target }) => add(/** @type {HTMLInputElement} */ (target).files);
    const ondrop = (/** @type {Event} */ event) => (
      event.preventDefault(),
      add(/** @type {DragEvent} */ (event).dataTransfer?.files)
    );
    const chosen = files.length > 0 && [
      h("b", {}, foreign(files[0].name), files.length > 1 && ` and ${files.length - 1} more`),
      bytes(files.reduce((sum, file) => sum + file.size, 0)),
      h("button", { type: "button", onclick: () => ((files = []), draw()) }, "Remove"),
    ];
    return h(
      "div.drop",
      { key: "drop", ondrop, ondragover: (event) => event.preventDefault() },
      chosen || [
        "Or drop files here, one for each job",
        h("input", { type: "file", multiple: true, "aria-label": "Input files", onchange }),
      ],
    );
  }

  function typeField() {
    const oninput = (/** @type {Event} */ { target }) => (
      (type = /** @type {HTMLInputElement} */ (target).value),
      draw()
    );
    /** @param {Api["JobType"]} known */
    const choice = (known) => {
      const onclick = () => {
        /** @type {HTMLInputElement} */ (document.querySelector("[name=type]")).value = type = known.type;
        draw();
      };
      return h(
        "button.chip",
        { type: "button", onclick, title: several(known.workers, "worker"), "aria-pressed": `${known.type === type}` },
        known.type,
      );
    };
    return [
      input("Type", "type", { list: "types", oninput }),
      h(
        "datalist",
        { id: "types" },
        types.map((known) => h("option", { value: known.type })),
      ),
      h("div.actions", { key: "types" }, types.length ? types.slice(0, 20).map(choice) : note("No worker is online.")),
    ];
  }

  function work() {
    const known = types.find((it) => it.type === type);
    const takesImage = !!known?.images.length || type === "container" || !!initial.image;
    const variables = new Set([...(known?.env ?? []), ...Object.keys(earlier?.env ?? {})]);
    const keepsInput = earlier && (inputs.has(earlier.id) || keptInput);
    return [
      typeField(),
      takesImage && [
        input("Image", "image"),
        known && note("Workers allow: ", foreign(known.images.join(", "))),
        input("Its command: one argument in each line", "args", { rows: 3 }, "textarea"),
        h(
          "label.tick",
          {},
          h("input", { type: "checkbox", name: "outputs", checked: !!initial.outputs }),
          "The result is the directory /work/outputs",
        ),
      ],
      input(
        keepsInput ? "Input text, if it is not the earlier input" : "Input text",
        "payload",
        { rows: 5, disabled: files.length > 0 },
        "textarea",
      ),
      dropZone(),
      [...variables].map((name) => input(`Variable ${name}`, `env.${name}`)),
      (takesImage || (type && !known)) &&
        input("Variables: NAME=value, one in each line", "env", { rows: 2 }, "textarea"),
    ];
  }

  function options() {
    const row = (/** @type {Child[]} */ ...fields) => h("div.filters", {}, fields);
    const number = { type: "number", min: 0, step: "any" };
    const choices = Object.entries(TRUST).map(([value, text]) =>
      h("option", { value, selected: value === initial.trust }, text),
    );
    return [
      row(input("Name", "name", { disabled: files.length > 1 }), input("Tags, with commas", "tags")),
      row(
        input("GPUs", "gpus", { ...number, step: 1 }),
        input("CPUs", "cpus", number),
        input("Memory in GiB", "memory", number),
      ),
      row(
        input("Highest price", "max_price", { placeholder: symbol() && `such as 0.5 ${symbol()}` }),
        input("Timeout", "timeout_secs", { placeholder: "such as 2h" }),
        input("Priority, 1 to 10", "priority", { type: "number", min: 1, max: 10 }),
      ),
      h("label", {}, h("span", {}, "Who runs it"), h("select", { name: "trust" }, choices)),
      h(
        "details",
        {},
        h("summary", {}, "More"),
        input("Further fields, as JSON; they replace those above", "more", { rows: 6 }, "textarea"),
      ),
    ];
  }

  function view() {
    const refusal = refusalOf("submit");
    const isPartial = earlier?.secret_names || earlier?.callback || earlier?.deadline;
    return [
      heading(earlier ? "Run a job again" : "Submit jobs"),
      !!isPartial && h("p.banner", {}, "Secrets, callbacks and deadlines are not copied. Add them under More."),
      h(
        "form",
        { onsubmit: submitted((values) => act("submit", () => submit(values))) },
        h(
          "div.columns.two",
          {},
          card("Work", h("div.stack", {}, work())),
          card("Options", h("div.stack", {}, options())),
        ),
        h(
          "div.actions",
          {},
          h("button.primary", {}, files.length > 1 ? `Submit ${files.length} jobs` : "Submit job"),
          h("span", { role: "status" }, step),
          refusal && problem(refusal),
        ),
      ),
    ];
  }

  async function load() {
    types = (await get("/job-types")).job_types;
    if (query.again && !earlier) {
      const job = await get("/jobs/{id}", { id: query.again });
      if (job.run) return () => [heading("This form cannot repeat a run"), note(fromAdvice(job))];
      const submission = await get("/jobs/{id}/submission", { id: query.again });
      earlier = job;
      keptInput = earlierInput(earlier, submission);
      [initial, type] = [valuesOf(submission), submission.type];
    }
    return view;
  }

  return { title: "Submit", load };
}
