// Turns the values of the form into a submission, and a submission back into such values.

import { exactAmount, symbol, toUnits } from "./amounts.js";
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
    throw invalid(
      "max_price",
      symbol() ? `Write an amount with its unit, such as 0.5 ${symbol()}.` : "Write a whole number.",
    );
  if (lines(env).some((line) => !line.includes("="))) throw invalid("env", "Write each variable as NAME=value.");
  const offered = Object.entries(values).flatMap(([name, value]) =>
    name.startsWith("env.") && value ? [`${name.slice(4)}=${value}`] : [],
  );
  const variables = [...lines(env), ...offered].map((line) => line.split(/=(.*)/, 2));
  const { requirements, resources, ...further } = parsed(values.more);
  const reserved = {
    ...resources,
    ...given({ cpus: Number(values.cpus), ram_mb: Math.round(Number(values.memory) * 1024) }),
    // 0 is not the default for a job that requires GPU memory.
    ...(values.gpus && { gpus: Number(values.gpus) }),
  };
  return {
    ...given({
      type,
      image,
      name: values.name,
      args: lines(args),
      outputs: !!values.outputs,
      env: variables.length > 0 && Object.fromEntries(variables),
      resources: Object.keys(reserved).length > 0 && reserved,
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

/** The fields of an earlier submission that the form leaves out. `earlierInput` names the input. */
const NOT_COPIED = ["input", "input_of", "deadline", "map", "map_size"];

/** @type {(text: string) => boolean} */
const fitsLine = (text) => !!text.trim() && !/[\r\n]/.test(text);

/**
 * The values with which the form submits a job again. What has no field in the form, or would be changed by its
 * field, is among the further fields.
 * @param {Api["Submission"]} submission
 * @returns {Values}
 */
export function valuesOf(submission) {
  const { type, name, image, args, outputs, env, tags, timeout_secs, priority, max_price, ...rest } = submission;
  const { cpus, ram_mb, gpus, ...resources } = rest.resources ?? {};
  const { trusted, ...workers } = rest.requirements?.workers ?? {};
  const argsFit = args?.every(fitsLine);
  const envFits = Object.values(env ?? {}).every((value) => fitsLine(`${value}`));
  const tagsFit = tags?.every((tag) => fitsLine(tag) && tag === tag.trim() && !tag.includes(","));
  const more = {
    ...Object.fromEntries(Object.entries(rest).filter(([field]) => !NOT_COPIED.includes(field))),
    args: argsFit ? undefined : args,
    env: envFits ? undefined : env,
    tags: tagsFit ? undefined : tags,
    requirements: given({ ...rest.requirements, workers: given(workers) }),
    resources: given(resources),
  };
  const values = {
    type,
    name,
    image,
    outputs,
    priority,
    cpus,
    gpus: gpus?.toString(),
    memory: (ram_mb ?? 0) / 1024,
    timeout_secs: `${timeout_secs}s`,
    args: argsFit && args?.join("\n"),
    tags: tagsFit && tags?.join(", "),
    max_price: max_price && (symbol() ? exactAmount(max_price) : max_price),
    trust: trusted ? "trusted" : rest.check && "check",
    more: JSON.stringify(more, null, 1),
    ...(envFits && Object.fromEntries(Object.entries(env ?? {}).map(([name, value]) => [`env.${name}`, value]))),
  };
  return Object.fromEntries(Object.entries(given(values) ?? {}).map(([name, value]) => [name, `${value}`]));
}

/**
 * The input of a job, if the form can name it again. Nodes do not show a payload, nor the query of a URL to others
 * than the job's client.
 * @param {Job} job
 * @param {Api["Submission"]} submission
 */
export function earlierInput(job, { input, input_of }) {
  if (input_of) return { input_of };
  if (input) return { input };
  return job.input.size || job.input.uri ? null : { payload: "" };
}
