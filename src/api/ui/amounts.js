// Amounts in the payment token or the operator's unit, such as "0.138 STRK". The rules are those of domain/money/currency.rs.

import { count } from "./format.js";

/** The token in which Starknet takes its fees. */
export const STRK = { symbol: "STRK", decimals: 18 };

/** A currency with at most so many decimals is ordinary money, which is never rounded. */
const USUAL_DECIMALS = 6;

/** @type {Maybe<Api["Currency"]>} */
let currency = null;

let hasOnlyUnit = false;

/** @param {Api["Status"]} status */
export function setCurrency(status) {
  currency = status.currency ?? status.unit;
  hasOnlyUnit = !status.currency && !!status.unit;
}

/** Whether only balances pay for jobs, so that all other jobs are free whatever their prices are. */
export const onlyBalancesPay = () => hasOnlyUnit;

export const symbol = () => currency?.symbol;

/**
 * The long fractions of a token are rounded up, to six significant digits and at least four decimals.
 * @param {Maybe<string>} units
 */
export function amount(units, token = currency) {
  if (units == null || !token) return count(units);
  if (token.decimals <= USUAL_DECIMALS) return exactAmount(units, token);
  const step = 10n ** BigInt(Math.max(0, Math.min(units.length - 6, token.decimals - 4)));
  return exactAmount(String(((BigInt(units) + step - 1n) / step) * step), token);
}

/**
 * An amount with its sign. Ordinary money keeps its cents, and has more digits only where the amount has them.
 * @param {string} units
 * @param {Maybe<Api["Currency"]>} token
 */
export function exactAmount(units, token = currency) {
  if (!token) return BigInt(units).toLocaleString();
  const digits = units.replace("-", "").padStart(token.decimals + 1, "0");
  const point = digits.length - token.decimals;
  const fraction = digits.slice(point).replace(/0+$/, "").padEnd(keptDecimals(token), "0");
  const number = `${digits.slice(0, point)}${fraction && "."}${fraction}`;
  return `${units.startsWith("-") ? "-" : ""}${number}\u00a0${token.symbol}`;
}

/**
 * The number alone, with all decimals, as in the CSV files of the nodes.
 * @param {Maybe<string>} units
 */
export function decimal(units) {
  if (units == null || !currency?.decimals) return units;
  const digits = units.padStart(currency.decimals + 1, "0");
  return `${digits.slice(0, -currency.decimals)}.${digits.slice(-currency.decimals)}`;
}

/**
 * The bill of a job that has ended. For a metered one that runs, it is the elapsed part of the bid.
 * @param {Job} job
 */
export function cost({ free, owed, metered, price, assigned_at, timeout_secs, earlier_attempts_owed, state }) {
  if (free) return "free";
  if (owed != null || !metered || !price || !assigned_at || state === "pending") return amount(owed);
  const seconds = Math.min(timeout_secs, Math.max(0, Math.floor((Date.now() - Date.parse(assigned_at)) / 1000)));
  const sum = BigInt(earlier_attempts_owed ?? 0) + (BigInt(price) * BigInt(seconds)) / BigInt(timeout_secs);
  return `about ${amount(`${sum}`)} so far`;
}

/** @param {Api["Currency"]} token */
function keptDecimals({ decimals }) {
  if (decimals <= 3) return decimals;
  return decimals <= USUAL_DECIMALS ? 2 : 0;
}

/**
 * Formats every word of a sentence that is a whole number, and no factor.
 * @param {string} text
 */
export const withAmounts = (text) =>
  text.replace(/(?<= )\d+(?=[ ,;]|$)(?! times )/g, (units) => amount(units) ?? units);

/**
 * The smallest units of an amount that somebody typed, or null if it is not valid. In a cluster with a currency, it must
 * name that.
 * @param {string} text
 */
export function toUnits(text) {
  if (!currency && /^\d+$/.test(text.trim())) return text.trim();
  const [, whole, fraction = "", name] = /^(?=\.?\d)(\d*)(?:\.(\d*?)0*)?\s*([a-z]\S*)$/i.exec(text.trim()) ?? [];
  if (!currency || name?.toLowerCase() !== currency.symbol.toLowerCase()) return null;
  return fraction.length > currency.decimals ? null : String(BigInt(whole + fraction.padEnd(currency.decimals, "0")));
}
