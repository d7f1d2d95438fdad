// Values as people read them.

import { stored } from "./api.js";

let isUtc = stored(() => localStorage.getItem("ciro-utc")) === "true";

export const usesUtc = () => isUtc;

export function toggleUtc() {
  isUtc = !isUtc;
  stored(() => localStorage.setItem("ciro-utc", `${isUtc}`));
}

/**
 * @param {string | number} at
 * @param {Intl.DateTimeFormatOptions} parts
 */
export const dated = (at, parts) =>
  new Date(at).toLocaleString("en-GB", { timeZone: isUtc ? "UTC" : undefined, ...parts });

/** @param {string | number} at */
export const clock = (at) => dated(at, { timeStyle: "medium" });

/** @param {Maybe<string>} at */
export const time = (at) => at && dated(at, { dateStyle: "medium", timeStyle: "long" });

/** @param {Maybe<number>} ms */
export function duration(ms) {
  if (ms == null) return null;
  if (ms < 1000) return `${ms < 10 ? +ms.toFixed(1) : Math.round(ms)} ms`;
  if (ms < 59950) return `${+(ms / 1000).toFixed(1)} s`;
  const secs = Math.round(ms / 1000);
  const [whole, part, units] =
    secs < 3600
      ? [secs / 60, secs % 60, "min s"]
      : secs < 86400
        ? [secs / 3600, (secs % 3600) / 60, "h min"]
        : [secs / 86400, (secs % 86400) / 3600, "d h"];
  const [large, small] = units.split(" ");
  return `${Math.floor(whole)} ${large}${part >= 1 ? ` ${Math.floor(part)} ${small}` : ""}`;
}

/**
 * Milliseconds from one time to another, or to now.
 * @param {string} from
 * @param {Maybe<string>} [to]
 */
export const between = (from, to) => Math.max(0, (to ? Date.parse(to) : Date.now()) - Date.parse(from));

/** @param {Maybe<string>} at */
export function ago(at) {
  if (!at) return null;
  const secs = Math.floor(between(at) / 1000);
  return secs < 1
    ? "now"
    : `${duration(secs * 1000)
        ?.split(" ", 2)
        .join(" ")} ago`;
}

/**
 * Prices are texts, and may be too large for a number.
 * @param {Maybe<number | string>} value
 */
export const count = (value) =>
  value == null ? null : (typeof value === "string" ? BigInt(value) : value).toLocaleString("en");

/**
 * @param {number} number
 * @param {string} noun
 */
export const several = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** @param {Maybe<number>} size */
export function bytes(size) {
  if (size == null) return null;
  const power = Math.min(4, Math.floor(Math.log2(size || 1) / 10));
  return `${+(size / 1024 ** power).toFixed(1)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {string} id */
export const short = (id) => id.slice(-8);

/**
 * The name of a download. It always ends with an extension that the page has chosen.
 * @param {Job} job
 * @param {string} extension
 */
export function fileName({ id, name, type }, extension) {
  const base = name?.split("/").at(-1) || `${type}-${short(id)}`;
  return base.toLowerCase().endsWith(`.${extension}`) ? base : `${base}.${extension}`;
}

/** @param {string} code */
export const words = (code) => code.replaceAll("_", " ");

/** @param {string} text */
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/**
 * Shortens the ids of peers and jobs in a text.
 * @param {string} text
 */
export const withShortIds = (text) => text.replace(/12D3KooW\w{44}|[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}/g, short);

/** @type {Record<string, string>} */
const REASONS = {
  no_workers: "no worker is registered",
  no_worker_fits: "no worker fits",
  parent_failed: "a job before it has failed",
  no_worker_available: "no worker is available",
  in_auction: "waits for a free worker",
  waiting_for_limit: "waits for its client's limit",
  price_too_low: "the price is too low",
  awaits_cheaper_worker: "waits for a cheaper worker",
  balance_low: "the balance is too low",
  awaits_jobs: "waits for other jobs",
  awaits_chain: "waits for its registration on chain",
  awaits_check: "its result waits for a check",
  worker_silent: "its worker is silent",
};

/** @param {string} code */
export const reason = (code) => REASONS[code] ?? words(code);

/**
 * Whether jobs that wait for this reason need a person.
 * @param {string} code
 */
export const isStuck = (code) =>
  ["no_workers", "no_worker_fits", "no_worker_available", "worker_silent", "price_too_low", "balance_low"].includes(
    code,
  );

/**
 * A spreadsheet would run a text that begins like a formula, so such a text gets an apostrophe. In many countries a cell
 * can also begin after a semicolon.
 * @param {Maybe<string | number>} value
 */
function csvCell(value) {
  const text = `${value ?? ""}`;
  if (/^[\d.]*$/.test(text)) return text;
  return `"${text.replace(/(?<=^|[;\t\r\n])(?=[\s"]*[=+\-@＝＋－＠])/g, "'").replaceAll('"', '""')}"`;
}

/** @param {Maybe<string | number>[][]} rows */
export const csv = (rows) => rows.map((row) => `${row.map(csvCell).join(",")}\r\n`).join("");
