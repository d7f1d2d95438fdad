// Requests to the cluster: the token, the session, and the change to another member when this one is gone.

const TOKEN_KEY = `ciro-token ${new URL(".", location.href).pathname}`;
const CIRO_UI_PREFIX = "ciro_ui_";

/** Milliseconds without an answer to the status, after which other members are tried. */
const SILENCE = 3000;
/** Milliseconds for the head of any other answer to a read. */
const PATIENCE = 30000;

const home = new URL(".", location.href).href;
let base = home;
/** @type {string[]} */
let members = [];
/** Ends the reads at a member that was left. */
let reads = new AbortController();
/** That of the last write, so that its effect shows on every member. */
let session = "";
let token = stored(() => localStorage.getItem(TOKEN_KEY)) ?? "";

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
export function setToken(secret) {
  const kept = stored(() => localStorage.getItem(TOKEN_KEY));
  const isOfNewerCiroUi = !secret && kept !== token && kept?.startsWith(CIRO_UI_PREFIX);
  token = secret;
  reads.abort();
  reads = new AbortController();
  if (isOfNewerCiroUi) return location.reload();
  stored(() => (secret ? localStorage.setItem(TOKEN_KEY, secret) : localStorage.removeItem(TOKEN_KEY)));
}

export const hasToken = () => token !== "";

/** Whether `ciro ui` serves the page. Its secret is valid only there, and it turns to other members by itself. */
export const isBehindCiroUi = () => token.startsWith(CIRO_UI_PREFIX);

// The tabs of an earlier `ciro ui` on this port continue with the secret of the new one.
addEventListener("storage", ({ key, newValue }) => {
  if (key === TOKEN_KEY && newValue?.startsWith(CIRO_UI_PREFIX)) location.reload();
});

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
  const headers = { ...(token && { authorization: `Bearer ${token}` }), ...(session && { "x-ciro-session": session }) };
  const response = await fetch(url, { cache: "no-store", ...options, headers: { ...headers, ...options.headers } });
  if (response.ok || accepted.includes(response.status)) return response;
  const problem = await response.json().catch(() => ({ detail: `the answer has status ${response.status}` }));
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
  const content = body
    ? { body: isFile ? body : JSON.stringify(body), headers: { "content-type": type, ...headers } }
    : {};
  const response = await request(urlOf(path, params), { method, ...content });
  session = response.headers.get("x-ciro-session") ?? session;
  return response.status === 204 ? /** @type {T} */ (null) : response.json();
}

/** The status of the member in use. If that is silent, the first other one that answers is used from now on. */
export async function status() {
  try {
    // Without another member there is nothing to gain from giving up early.
    const answer = await get("/status", {}, members.length > 1 ? SILENCE : PATIENCE);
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
    return get("/status");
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
  try {
    me = await get("/access/me");
  } catch (error) {
    if (isUnauthorized(error)) me = null;
    throw error;
  }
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
