// The files in the result of a Python function: those that it has returned, and those of `writes=`.
//
// Their contents follow each other in `.ciro-bytes`. `.ciro-results` and then `.ciro-files` name them in the same order,
// as sdk/python/src/ciro/_functions/on_worker/_ciro/encoding.py describes. A worker wrote all three.

import { textOf } from "./archive.js";

/** @typedef {import("./archive.js").Entry} Entry */
/** @typedef {{name: string | null, size: number}} Part of `.ciro-bytes`. One without a name is no file. */

const [RESULTS, BYTES, FILES] = [".ciro-results", ".ciro-bytes", ".ciro-files"];
const JSON_BYTES_MAX = 4 << 20;
const FILES_MAX = 200;
/** The kinds of values, other than files, whose size follows their name. */
const WITH_BYTES = ["bytes", "bytearray", "array", "pickle"];

/**
 * Puts a function's files in the place of the runner's. Any other directory stays as it is.
 * @param {import("./archive.js").Read} read
 * @param {import("./archive.js").Listing} listing
 * @returns {Promise<import("./archive.js").Listing>}
 */
export async function withFunctionFiles(read, listing) {
  const find = (/** @type {string} */ name) => listing.files.find((file) => file.name === name);
  const bytes = find(BYTES);
  if (!bytes || !find(RESULTS)) return listing;
  const returned = await partsIn(read, find(RESULTS));
  const written = await partsIn(read, find(FILES));
  const isWhole = returned !== null && written !== null && sizeOf(returned) + sizeOf(written) === bytes.size;
  // The written files are the last, so their places do not depend on the values before them.
  const parts = isWhole ? [...returned, ...written] : written && sizeOf(written) <= bytes.size ? written : [];
  const own = placed(parts, bytes.offset + bytes.size - sizeOf(parts));
  const others = listing.files.filter(({ name }) => name === RESULTS || !name.startsWith(".ciro-"));
  return {
    offset: listing.offset,
    files: [...own.slice(0, FILES_MAX), ...others],
    isComplete: listing.isComplete && isWhole && own.length <= FILES_MAX,
  };
}

/** @param {Part[]} parts */
const sizeOf = (parts) => parts.reduce((sum, part) => sum + part.size, 0);

/**
 * @param {Part[]} parts
 * @param {number} offset that of the first one
 */
function placed(parts, offset) {
  /** @type {Entry[]} */
  const files = [];
  for (const { name, size } of parts) {
    if (name !== null) files.push({ name, offset, size });
    offset += size;
  }
  return files;
}

/**
 * Null if the file is too large, or not what the runner writes.
 * @param {import("./archive.js").Read} read
 * @param {Maybe<Entry>} file
 */
async function partsIn(read, file) {
  if (!file) return [];
  if (file.size > JSON_BYTES_MAX) return null;
  const text = textOf(await read(file.offset, file.size));
  /** @type {Part[]} */
  const parts = [];
  try {
    // Python writes numbers that JSON does not have, and JavaScript would put the keys that are numbers first.
    const json = text.replace(/"(?:[^"\\]|\\.)*"?:?|-?Infinity|NaN/g, (token) =>
      /^"\d+":$/.test(token) ? `"#${token.slice(1)}` : token.startsWith('"') ? token : "null",
    );
    collect(JSON.parse(json), parts);
  } catch {
    return null;
  }
  return parts.every(({ size }) => Number.isSafeInteger(size) && size >= 0) ? parts : null;
}

/**
 * @param {unknown} value
 * @param {Part[]} parts
 */
function collect(value, parts) {
  if (typeof value !== "object" || value === null) return;
  const [kind, first, second] = "$" in value && Array.isArray(value.$) ? value.$ : [];
  if (WITH_BYTES.includes(kind)) {
    parts.push({ name: null, size: first });
  } else if (kind === "file") {
    parts.push({ name: `${second}`, size: first });
  } else if (kind === "directory") {
    for (const [path, size] of second) if (size !== null) parts.push({ name: `${first}/${path}`, size });
  } else {
    for (const inner of Object.values(value)) collect(inner, parts);
  }
}
