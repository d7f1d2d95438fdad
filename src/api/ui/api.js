// Requests to the cluster: the token, the session, and the change to another member when this one is gone.
//
// All tabs have the login that the browser's storage has. A change that is given up is not begun later.

const TOKEN_KEY = `ciro-token ${new URL(".", location.href).pathname}`;
const CIRO_UI_PREFIX = "ciro_ui_";

/** Milliseconds without an answer to the status, after which other members are tried. */
const SILENCE = 3000;
/** Milliseconds for the head of any other answer to a read. */
const PATIENCE = 30000;
/** Milliseconds in which a node may begin a change, and for its answer after that. */
const CHANGE_LIMIT = 10000;
const CHANGE_ANSWER = 2000;
/** Milliseconds for a part of an upload. */
const UPLOAD_LIMIT = 120000;

const home = new URL(".", location.href).href;
let base = home;
/** @type {string[]} */
let members = [];
/** Ends the reads at a member that was left. */
let reads = new AbortController();
/** That of the last write, so that its effect shows on every member. */
let session = "";
const storedToken = () => stored(() => localStorage.getItem(TOKEN_KEY)) ?? "";
/** What the storage had when this tab last read or wrote it. */
let lastStored = storedToken();
let token = lastStored;
/** The cluster's time minus `performance.now()`. The browser's own clock may be wrong. */
let clockOffset = 0;

/** A problem document of the API. */
export class Refusal extends Error {
  /** @param {Partial<Api["Problem"]>} problem */
  constructor(problem) {
    super(problem.detail);
    this.problem = problem;
  }
}

/**
 * Browsers may refuse all storage.
 * @template T
 * @param {() => T} use
 */
export function stored(use) {
  try {
    return use();
  } catch {
    return undefined;
  }
}

/** @param {string} secret empty to log out */
function setToken(secret) {
  token = secret;
  reads.abort();
  reads = new AbortController();
  stored(() => (secret ? localStorage.setItem(TOKEN_KEY, secret) : localStorage.removeItem(TOKEN_KEY)));
  lastStored = storedToken();
}

/**
 * Only a valid token is stored, because all tabs take it over.
 * @param {string} secret
 */
export async function logIn(secret) {
  const options = { headers: { authorization: `Bearer ${secret}` }, signal: AbortSignal.timeout(PATIENCE) };
  /** @type {Api["Me"]} */
  const caller = await (await request(urlOf("/access/me"), options)).json();
  if (!caller.token) throw new Refusal({ detail: "the token is not valid" });
  setToken(secret);
  me = caller;
}

export function logOut() {
  me = null;
  setToken("");
}

/** Begins again if another tab has logged in or out, and returns whether it does. */
export function followOtherTabs() {
  if (storedToken() === lastStored) return false;
  token = "";
  location.reload();
  return true;
}

// A tab that the browser has frozen or kept in its history misses the event, so each request checks, too.
addEventListener("storage", followOtherTabs);
addEventListener("pageshow", followOtherTabs);

export const hasToken = () => token !== "";

/** Whether `ciro ui` serves the page. Its secret is valid only there, and it turns to other members by itself. */
export const isBehindCiroUi = () => token.startsWith(CIRO_UI_PREFIX);

/** The member in use, if it is not the one that served the page. */
export const otherMember = () => (base === home ? null : new URL(base).host);

/**
 * @param {string} path its `{name}`s are taken from `params`, and the others form the query
 * @param {Params} params
 */
export function urlOf(path, params = {}) {
  const url = new URL(
    path.slice(1).replace(/\{(\w+)\}/g, (_, name) => encodeURIComponent(params[name] ?? "")),
    base,
  );
  for (const [name, value] of Object.entries(params)) {
    if (value != null && value !== "" && !path.includes(`{${name}}`)) url.searchParams.set(name, `${value}`);
  }
  return url.href;
}

/**
 * @param {string} url
 * @param {RequestInit & {headers?: Record<string, string>}} options
 * @param {number[]} accepted statuses whose body is no problem document
 */
export async function request(url, options = {}, accepted = []) {
  followOtherTabs();
  const headers = { ...(token && { authorization: `Bearer ${token}` }), ...(session && { "x-ciro-session": session }) };
  const response = await fetch(url, { cache: "no-store", ...options, headers: { ...headers, ...options.headers } });
  if (response.ok || accepted.includes(response.status)) return response;
  const { status } = response;
  const problem = { status, ...(await response.json().catch(() => ({ detail: `the answer has status ${status}` }))) };
  if (["foreign_session", "index_ahead"].includes(problem.code)) session = "";
  throw new Refusal(problem);
}

/**
 * @template {ApiPath} Path
 * @param {Path} path
 * @param {Params} params
 * @returns {Promise<Answer<Path>>}
 */
export async function get(path, params = {}, patience = PATIENCE) {
  const [own, all] = [new AbortController(), reads.signal];
  const abort = () => own.abort();
  const timer = setTimeout(abort, patience);
  all.addEventListener("abort", abort);
  try {
    const response = await request(urlOf(path, params), { signal: own.signal }, path === "/health" ? [503] : []);
    clearTimeout(timer);
    return await response.json();
  } finally {
    clearTimeout(timer);
    all.removeEventListener("abort", abort);
  }
}

/**
 * @template T
 * @param {"POST" | "PUT" | "DELETE"} method
 * @param {ApiPath} path
 * @param {Params} params
 * @param {object | Blob} [body]
 * @param {Record<string, string>} headers
 * @returns {Promise<T>}
 */
export async function send(method, path, params = {}, body = undefined, headers = {}) {
  const isFile = body instanceof Blob;
  const type = isFile ? "application/octet-stream" : "application/json";
  const options = {
    method,
    body: body && (isFile ? body : JSON.stringify(body)),
    headers: { ...(body && { "content-type": type }), ...headers },
  };
  const url = urlOf(path, params);
  // A file is named by its digest, so a late part changes nothing.
  const response = await (isFile
    ? request(url, { ...options, signal: AbortSignal.timeout(UPLOAD_LIMIT) })
    : change(url, options));
  session = response.headers.get("x-ciro-session") ?? session;
  return response.status === 204 ? /** @type {T} */ (null) : response.json();
}

/**
 * Sends a change with a deadline. Without a clear answer, it is given up only after that, when no node begins it any more.
 * @param {string} url
 * @param {{method: string, body?: BodyInit, headers: Record<string, string>}} options
 */
async function change(url, options) {
  const deadline = new Date(clockOffset + performance.now() + CHANGE_LIMIT).toISOString();
  const signal = AbortSignal.timeout(CHANGE_LIMIT + CHANGE_ANSWER);
  try {
    return await request(url, { ...options, signal, headers: { ...options.headers, "x-ciro-deadline": deadline } });
  } catch (error) {
    if (isClearRefusal(error)) throw error;
    if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
    throw new Refusal({
      detail: "The change was not confirmed in time, and no node will begin it later.",
      hint: "It may have been made before, so check that before you repeat it.",
    });
  }
}

/**
 * Whether a node has refused the change. A proxy that lost its node answers with 502 to 504.
 * @param {unknown} error
 */
function isClearRefusal(error) {
  if (!(error instanceof Refusal)) return false;
  const { status = 0, code } = error.problem;
  return status < 500 || (code !== undefined && code !== "outcome_unknown" && status !== 502);
}

/** @param {number} [patience] */
async function readStatus(patience) {
  const answer = await get("/status", {}, patience);
  clockOffset = Date.parse(answer.started_at) + answer.uptime_secs * 1000 - performance.now();
  return answer;
}

/** The status of the member in use. If that is silent, the first other one that answers is used from now on. */
export async function status() {
  try {
    // Without another member there is nothing to gain from giving up early.
    const answer = await readStatus(members.length > 1 ? SILENCE : PATIENCE);
    const others = isBehindCiroUi() ? [] : answer.members;
    members = others.flatMap((member) => (member.api_url ? [`${member.api_url}/`] : []));
    return answer;
  } catch (error) {
    if (error instanceof Refusal && error.problem.code && error.problem.code !== "cut_off") throw error;
    base = await Promise.any([home, ...members].filter((url) => url !== base).map(alive)).catch(() =>
      Promise.reject(error),
    );
    reads.abort();
    reads = new AbortController();
    return readStatus();
  }
}

/** @param {string} url */
async function alive(url) {
  const response = await fetch(`${url}health/live`, { signal: AbortSignal.timeout(SILENCE) });
  if (!response.ok) throw new Error(`${url} is not alive`);
  return url;
}

/**
 * The rights that each right includes.
 * @type {Record<string, string>}
 */
const INCLUDED = { admin: "operate read metrics submit spend", operate: "read metrics", read: "metrics" };

/** @type {Api["Me"] | null} */
export let me = null;

export async function identify() {
  me = await get("/access/me");
}

/** @param {unknown} error */
export const isUnauthorized = (error) => error instanceof Refusal && error.problem.status === 401;

/** @param {string} right */
export function can(right) {
  const included = (/** @type {string} */ own) => [own, ...(INCLUDED[own] ?? "").split(" ")];
  return me !== null && ((!me.required && right !== "admin") || me.rights.flatMap(included).includes(right));
}

/**
 * For a part of a page that the rest can do without: the error takes the place of the value.
 * @template T
 * @param {Promise<T>} promise
 * @returns {Promise<T | Refusal>}
 */
export function optional(promise) {
  return promise.catch((error) => (error instanceof Refusal && !isUnauthorized(error) ? error : Promise.reject(error)));
}

/**
 * @template T
 * @param {T | Refusal} answer
 */
export const orNull = (answer) => (answer instanceof Refusal ? null : answer);
