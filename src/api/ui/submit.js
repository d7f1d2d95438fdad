// The form for a new job.

import { symbol, toUnits } from "./amounts.js";
import { Refusal, get, send } from "./api.js";
import { h } from "./dom.js";
import { bytes, several } from "./format.js";
import { act, card, field, foreign, heading, note, problem, refusalOf, submitted } from "./parts.js";

/** Larger inputs are uploaded as files. Every node takes a payload of this size by default. */
const INLINE_MAX = 64 * 1024;
/** Browsers hash a file only as a whole, in memory. */
const FILE_MAX = 2 ** 30;

/** @type {(field: string, detail: string) => Refusal} */
const invalid = (field, detail) => new Refusal({ field, detail });

/** @param {ArrayBuffer | Uint8Array} data */
const hex = (data) => Array.from(new Uint8Array(data), (byte) => byte.toString(16).padStart(2, "0")).join("");

/** @param {string} text */
const lines = (text) => text.split("\n").filter((line) => line.trim());

/**
 * The fields of a job for its input, which is uploaded if it is large.
 * @param {Blob} input
 * @param {(step: string) => void} tell
 */
async function inputFields(input, tell) {
  const { size } = input;
  if (size <= INLINE_MAX)
    return {
      payload: btoa(
        Array.from(new Uint8Array(await input.arrayBuffer()), (byte) => String.fromCharCode(byte)).join(""),
      ),
    };
  if (size > FILE_MAX || !crypto.subtle) {
    throw invalid(
      "payload",
      `This page uploads files of up to ${bytes(FILE_MAX)}, over HTTPS or on localhost. Use ciro-coordinator job submit for this one.`,
    );
  }
  tell(`Reading ${bytes(size)}…`);
  const sha256 = hex(await crypto.subtle.digest("SHA-256", await input.arrayBuffer()));
  /** @type {Api["Upload"]} */
  let upload = await send("POST", "/files/{sha256}/upload", { sha256, size });
  for (const part = 2 ** 20; !upload.stored;) {
    tell(`Uploading: ${bytes(upload.offset)} of ${bytes(size)}`);
    upload = await send(
      "PUT",
      "/files/{sha256}",
      { sha256, size, offset: upload.offset },
      input.slice(upload.offset, upload.offset + part),
    );
  }
  return { input: { uri: "ciro:", sha256, size } };
}

/**
 * The fields of a job beside its input. Empty ones are left out.
 * @param {Record<string, string>} values
 */
function otherFields({ type, image, args, env, priority, max_price, tags, more }) {
  let further;
  try {
    further = JSON.parse(more || "{}");
  } catch (error) {
    throw invalid("more", `The further fields are not JSON: ${/** @type {Error} */ (error).message}`);
  }
  if (max_price && toUnits(max_price) === null)
    throw invalid("max_price", `Write a whole number${symbol() ? `, or an amount such as 0.5 ${symbol()}` : ""}.`);
  if (lines(env).some((line) => !line.includes("="))) throw invalid("env", "Write each parameter as NAME=value.");
  return {
    type: type || (image ? "container" : ""),
    ...(image && { image }),
    ...(args && { args: lines(args) }),
    ...(env && { env: Object.fromEntries(lines(env).map((line) => line.split(/=(.*)/, 2))) }),
    ...(priority && { priority: Number(priority) }),
    ...(max_price && { max_price: toUnits(max_price) }),
    ...(tags && {
      tags: tags
        .split(",")
        .map((tag) => tag.trim())
        .filter(Boolean),
    }),
    ...further,
  };
}

/**
 * @param {Context} context
 * @returns {Page}
 */
export function submitPage({ draw }) {
  /** @type {File | undefined} */
  let file;
  let step = "";
  // The same job gets the same key, so sending it again after a lost answer makes no second job.
  let [sent, key] = ["", ""];

  const tell = (/** @type {string} */ text) => ((step = text), draw());
  const choose = (/** @type {Maybe<FileList>} */ files) => ((file = files?.[0]), draw());

  /** @param {Record<string, string>} values */
  async function submit(values) {
    const job = { ...(file && { name: file.name }), ...otherFields(values) };
    Object.assign(job, await inputFields(file ?? new Blob([values.payload]), tell).finally(() => tell("")));
    if (JSON.stringify(job) !== sent)
      [sent, key] = [JSON.stringify(job), hex(crypto.getRandomValues(new Uint8Array(16)))];
    /** @type {Job} */
    const { id } = await send("POST", "/jobs", {}, job, { "idempotency-key": key });
    location.hash = `#/jobs/${id}`;
  }

  function dropZone() {
    const picker = h("input", {
      type: "file",
      key: file ? "chosen" : "none",
      "aria-label": "Input file",
      onchange: ({ target }) => choose(/** @type {HTMLInputElement} */ (target).files),
    });
    const ondrop = (/** @type {Event} */ event) => (
      event.preventDefault(),
      choose(/** @type {DragEvent} */ (event).dataTransfer?.files)
    );
    const chosen = file && [
      h("b", {}, foreign(file.name)),
      bytes(file.size),
      h("button", { type: "button", onclick: () => choose(null) }, "Remove"),
    ];
    return h(
      "div.drop",
      { ondrop, ondragover: (event) => event.preventDefault() },
      chosen ?? ["Or drop a file here", picker],
    );
  }

  /** @param {Api["JobType"][]} types */
  function form(types) {
    const refusal = refusalOf("submit");
    const wrong = refusal instanceof Refusal ? refusal.problem.field?.split(/[.[]/)[0] : null;
    /** @type {typeof field} */
    const input = (label, name, attributes, tag) =>
      field(label, name, { "aria-invalid": name === wrong && "true", ...attributes }, tag);
    const offered = types.map(({ type, workers }) => h("option", { value: type }, several(workers, "worker")));
    return h(
      "form",
      { onsubmit: submitted((values) => act("submit", () => submit(values))) },
      h(
        "div.columns.two",
        {},
        card(
          "Work",
          h(
            "div.stack",
            {},
            input("Type", "type", { list: "types" }),
            h("datalist", { id: "types" }, offered),
            note(
              types.length
                ? `Workers run: ${types.map(({ type }) => type).join(", ")}.`
                : "No worker is online, so the job will wait.",
            ),
            input("Input text", "payload", { rows: 5, disabled: !!file }, "textarea"),
            dropZone(),
            input("Parameters: NAME=value, one in each line", "env", { rows: 2 }, "textarea"),
          ),
        ),
        card(
          "Options",
          h(
            "div.stack",
            {},
            input("Image", "image", { placeholder: "python:3.12-slim" }),
            input("Its command: one argument in each line", "args", { rows: 2 }, "textarea"),
            h(
              "div.filters",
              {},
              input("Priority", "priority", { type: "number", min: 1, max: 10, placeholder: 5 }),
              input("Highest price", "max_price", { placeholder: symbol() ? `such as 0.5 ${symbol()}` : "any" }),
              input("Tags", "tags", { placeholder: "a, b" }),
            ),
            input(
              "Further fields, as JSON",
              "more",
              { rows: 3, placeholder: '{"resources": {"gpus": 1}, "timeout_secs": 7200}' },
              "textarea",
            ),
          ),
        ),
      ),
      h(
        "div.actions",
        {},
        h("button.primary", {}, "Submit job"),
        h("span", { role: "status" }, step),
        refusal && problem(refusal),
      ),
    );
  }

  async function load() {
    const { job_types } = await get("/job-types");
    return () => [heading("Submit a job"), form(job_types)];
  }
  return { title: "Submit", load };
}
