// Turns the values of the form into a submission, and a job back into such values.

import { amount, symbol, toUnits } from "./amounts.js";
import { Refusal, send } from "./api.js";
import { bytes } from "./format.js";

/** @typedef {Record<string, string>} Values */

/** Larger inputs are uploaded as files. Every node takes a payload of this size by default. */
const INLINE_MAX = 64 * 1024;
/** Browsers hash a file only as a whole, in memory. */
const FILE_MAX = 2 ** 30;

/** @type {(field: string, detail: string) => Refusal} */
export const invalid = (field, detail) => new Refusal({ field, detail });

/** @param {ArrayBuffer | Uint8Array} data */
export const hex = (data) => Array.from(new Uint8Array(data), (byte) => byte.toString(16).padStart(2, "0")).join("");

/** @param {string} text */
const lines = (text) => text.split("\n").filter((line) => line.trim());

/**
 * The fields of a job for its input, which is uploaded if it is large.
 * @param {Blob} input
 * @param {(step: string) => void} tell
 */
export async function inputFields(input, tell) {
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

/** @type {Record<string, number>} */
const UNITS = { "": 1, s: 1, m: 60, h: 3600, d: 86400 };

/** @param {string} text */
function seconds(text) {
  const [, number, unit] = /^(\d+) *([smhd]?)$/.exec(text.trim()) ?? [];
  if (!number) throw invalid("timeout_secs", "Write the timeout as 90s, 10m or 2h.");
  return Number(number) * UNITS[unit];
}

/** @param {string} text */
function parsed(text) {
  try {
    return JSON.parse(text || "{}");
  } catch (error) {
    throw invalid("more", `The further fields are not JSON: ${/** @type {Error} */ (error).message}`);
  }
}

/**
 * An object without its empty values; `undefined` if none is left.
 * @param {object} fields
 * @returns {Record<string, unknown> | undefined}
 */
function given(fields) {
  const entries = Object.entries(fields).filter(([, value]) => (Array.isArray(value) ? value.length : value));
  return entries.length ? Object.fromEntries(entries) : undefined;
}

/**
 * The fields of a job besides its input.
 * @param {Values} values
 */
export function otherFields(values) {
  const { type, image, args = "", env = "", max_price, tags, trust } = values;
  if (!type) throw invalid("type", "Choose the type of the job.");
  if (max_price && toUnits(max_price) === null)
    throw invalid("max_price", `Write a whole number${symbol() ? `, or an amount such as 0.5 ${symbol()}` : ""}.`);
  if (lines(env).some((line) => !line.includes("="))) throw invalid("env", "Write each variable as NAME=value.");
  const offered = Object.entries(values).flatMap(([name, value]) =>
    name.startsWith("env.") && value ? [`${name.slice(4)}=${value}`] : [],
  );
  const variables = [...lines(env), ...offered].map((line) => line.split(/=(.*)/, 2));
  const { requirements, resources, ...further } = parsed(values.more);
  const chosen = given({
    cpus: Number(values.cpus),
    ram_mb: Math.round(Number(values.memory) * 1024),
    gpus: Number(values.gpus),
  });
  return {
    ...given({
      type,
      image,
      name: values.name,
      args: lines(args),
      outputs: !!values.outputs,
      env: variables.length > 0 && Object.fromEntries(variables),
      resources: given({ ...resources, ...chosen }),
      requirements: given({
        ...requirements,
        ...(trust === "trusted" && { workers: { ...requirements?.workers, trusted: true } }),
      }),
      check: trust === "check" && {},
      redundancy: trust === "redundancy" && 3,
      timeout_secs: values.timeout_secs && seconds(values.timeout_secs),
      priority: Number(values.priority),
      max_price: max_price && toUnits(max_price),
      tags: tags
        .split(",")
        .map((tag) => tag.trim())
        .filter(Boolean),
    }),
    ...further,
  };
}

/**
 * The values with which the form submits a job again.
 * @param {Job} job
 * @returns {Values}
 */
export function valuesOf(job) {
  const { image, args = [], outputs, ...container } = job.container ?? {};
  const { workers, ...requirements } = job.requirements;
  const { cpus, ram_mb = 0, gpus, gpu_model } = job.resources ?? {};
  const {
    shared,
    after,
    allow_failed_parents,
    metered,
    save_every_secs,
    retry,
    policy,
    weights,
    client_address,
    check,
  } = job;
  const fitsLines = args.every((argument) => argument.trim() && !argument.includes("\n"));
  const more = {
    ...container,
    shared,
    after,
    allow_failed_parents,
    metered,
    save_every_secs,
    retry,
    weights,
    client_address,
    policy: !weights && policy,
    settlement: job.settlement.policy,
    args: !fitsLines && args,
    files: job.files?.filter((file) => !file.output_of),
    requirements: given({ ...requirements, workers: given({ ...workers, trusted: false }) }),
    resources: given({ gpu_model }),
    redundancy: job.redundancy > 1 && job.redundancy,
    check: check && {
      ...given({ type: check.type, args: check.args }),
      max_wrong: check.max_wrong ?? undefined,
      budget: check.budget ?? undefined,
    },
  };
  const values = {
    image,
    outputs,
    cpus,
    gpus,
    type: job.type,
    name: job.name,
    timeout_secs: `${job.timeout_secs}s`,
    priority: job.priority,
    args: fitsLines && args.join("\n"),
    memory: ram_mb / 1024,
    max_price:
      job.max_price && (toUnits(`${amount(job.max_price)}`) === job.max_price ? amount(job.max_price) : job.max_price),
    tags: job.tags.join(", "),
    trust: workers?.trusted ? "trusted" : check && "check",
    more: JSON.stringify(given(more), null, 1),
    ...Object.fromEntries(Object.entries(job.env ?? {}).map(([name, value]) => [`env.${name}`, value])),
  };
  return Object.fromEntries(Object.entries(given(values) ?? {}).map(([name, value]) => [name, `${value}`]));
}

/**
 * The input of a job, if the form can name it again. Nodes do not show an input that was part of the submission.
 * @param {Job} job
 */
export const earlierInput = ({ input, input_of }) =>
  input_of ? { input_of } : input.uri ? { input } : input.size ? null : { payload: "" };
