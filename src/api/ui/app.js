// The frame around the pages: navigation, login, the header, and the two loops that keep header and page current.
//
// Nothing streams, because a browser opens only six connections to a node for all its tabs. A hidden tab asks nothing.

import { setCurrency } from "./amounts.js";
import { accessPage } from "./access.js";
import * as api from "./api.js";
import { batchesPage } from "./batch.js";
import { clusterPage } from "./cluster.js";
import { connectionsPage } from "./connections.js";
import { h, patch } from "./dom.js";
import { clock, duration, short, toggleUtc, usesUtc } from "./format.js";
import { historyPage } from "./history.js";
import { jobPage } from "./job.js";
import { jobsPage } from "./jobs.js";
import { overviewPage } from "./overview.js";
import {
  act,
  address,
  card,
  field,
  forgetActions,
  heading,
  link,
  note,
  problem,
  refusalOf,
  state,
  submitted,
} from "./parts.js";
import { searchPage } from "./search.js";
import { sharesPage } from "./shares.js";
import { statementPage } from "./statement.js";
import { submitPage } from "./submit.js";
import { walletPage } from "./wallet.js";
import { workerPage } from "./worker.js";
import { workersPage } from "./workers.js";

const PAGE_EVERY = 2000;
const HEADER_EVERY = 1000;
/** Milliseconds after which data is shown as old. */
const OLD = 5000;

/** @type {{path: string, name: string, rights: string[], page: (context: Context) => Page, one?: (context: Context) => Page}[]} */
const SECTIONS = [
  { path: "", name: "Overview", rights: ["read", "submit"], page: overviewPage },
  { path: "jobs", name: "Jobs", rights: ["read", "submit"], page: jobsPage, one: jobPage },
  { path: "batches", name: "Batches", rights: ["read", "submit"], page: batchesPage },
  { path: "search", name: "Search", rights: ["read", "submit"], page: searchPage },
  { path: "statement", name: "Statement", rights: ["read", "submit"], page: statementPage },
  { path: "wallet", name: "Deposits", rights: ["read", "submit"], page: walletPage },
  { path: "submit", name: "Submit", rights: ["submit"], page: submitPage },
  { path: "shares", name: "Shares", rights: ["read", "submit"], page: sharesPage },
  { path: "workers", name: "Workers", rights: ["read"], page: workersPage, one: workerPage },
  { path: "cluster", name: "Cluster", rights: ["read"], page: clusterPage },
  { path: "connections", name: "Connections", rights: ["read"], page: connectionsPage },
  { path: "history", name: "History", rights: ["read"], page: historyPage },
  { path: "access", name: "Access", rights: ["admin"], page: accessPage },
];

/** @type {{status: Api["Status"], health: Api["Health"], at: number} | null} */
let header = null;
let needsLogin = false;
/**
 * Why the last token was refused.
 * @type {unknown}
 */
let loginEnd = null;
/** @type {{section?: (typeof SECTIONS)[number], page?: Page, view?: () => Child, at?: number, error?: unknown}} */
let shown = {};

/**
 * The last list of jobs, so that the way back from a job finds it as it was.
 * @type {{hash: string, shown: typeof shown, scrolled: number} | null}
 */
let lastList = null;

const isOld = (/** @type {Maybe<number>} */ at) => at != null && Date.now() - at > OLD;
const leader = () => (header && !isOld(header.at) ? header.status.leader_id : null);

/**
 * Runs `work` again and again, never twice at once. Returns a function that starts the next run early.
 * @param {() => Promise<void>} work
 * @param {number} pause
 */
function repeat(work, pause) {
  let wake = () => {};
  (async () => {
    for (;;) {
      const woken = new Promise((resolve) => (wake = () => resolve(null)));
      if (!document.hidden) await work().then(draw);
      await Promise.race([woken, new Promise((resolve) => setTimeout(resolve, pause))]);
    }
  })();
  return () => wake();
}

async function loadHeader() {
  if (needsLogin && !api.hasToken()) return;
  const [wasKnown, member] = [api.me !== null, api.otherMember()];
  try {
    const status = await api.status();
    setCurrency(status);
    const [health] = await Promise.all([api.get("/health"), api.identify()]);
    [header, needsLogin] = [{ status, health, at: Date.now() }, false];
    if (!wasKnown || member !== api.otherMember()) reloadPage();
  } catch (error) {
    if (!api.isUnauthorized(error)) shown.error = header ? shown.error : error;
    else if (!api.followOtherTabs()) logOut(api.hasToken() ? error : null);
  }
}

async function loadPage() {
  const loading = shown;
  if (needsLogin || !api.me || !loading.page || !loading.section?.rights.some(api.can)) return;
  try {
    Object.assign(loading, { view: await loading.page.load(), at: Date.now(), error: null });
  } catch (error) {
    loading.error = error;
  }
}

/** @param {unknown} cause */
function logOut(cause) {
  api.logOut();
  loginEnd = cause;
  [header, needsLogin, lastList] = [null, true, null];
  open();
}

/** Opens the page of the address. */
function open() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split(/\?(.*)/);
  const [first, id = ""] = path.split("/");
  const section = SECTIONS.find((known) => known.path === first);
  const context = { id, query: Object.fromEntries(new URLSearchParams(query)), draw, leader };
  shown = { section, page: ((id && section?.one) || section?.page)?.(context) };

  forgetActions();
  reloadPage();
}

/** @param {HashChangeEvent} event */
function navigate({ oldURL }) {
  const [from, left] = [new URL(oldURL).hash, shown];
  const resumed = from.startsWith("#/jobs/") && lastList?.hash === location.hash ? lastList : null;
  if (/^#\/jobs(\?|$)/.test(from)) lastList = { hash: from, shown: left, scrolled: scrollY };
  open();
  if (resumed) shown = resumed.shown;
  draw();
  scrollTo(0, resumed?.scrolled ?? 0);
  focusPage();
}

/** The next Tab then reaches the page's first button. */
function focusPage() {
  /** @type {HTMLElement | null} */ (document.querySelector("[name=token]") ?? document.querySelector("main"))?.focus({
    preventScroll: true,
  });
}

/** @param {Record<string, string>} values */
function search({ text }) {
  const wanted = text.trim();
  if (/^12D3KooW\w{44}$/.test(wanted)) location.hash = `#/workers/${wanted}`;
  else if (/^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(wanted)) location.hash = `#/jobs/${wanted}`;
  else if (wanted) location.hash = address("search", { text: wanted });
}

function condition() {
  if (!header) return null;
  if (isOld(header.at)) return state("unhealthy", "No node answers");
  if (!header.status.leader_id) return state("unhealthy", "No leader");
  const ill = Object.entries(header.health.components).filter(([, { status }]) =>
    ["degraded", "unhealthy"].includes(status),
  );
  const text = ill.length ? `${ill.map(([name]) => name).join(", ")}: ${header.health.status}` : "Nodes healthy";
  return [
    state(header.health.status, text),
    h("span.dim", {}, "Leader ", h("span.id", {}, short(header.status.leader_id))),
  ];
}

function topBar() {
  const box = h("input", {
    name: "text",
    type: "search",
    placeholder: "Search by name, tag or id (press /)",
    "aria-label": "Search",
    autocomplete: "off",
  });
  const caller = api.hasToken()
    ? [h("bdi.dim", {}, api.me?.name), h("button", { onclick: () => (logOut(null), reloadAll()) }, "Log out")]
    : link("#/login", "Log in");
  const zone = h(
    "button.quiet.zone",
    { onclick: () => (toggleUtc(), draw()), title: "Switch between local time and UTC" },
    usesUtc() ? "UTC" : "Local time",
  );
  return h(
    "header",
    {},
    h("div.condition", { role: "status" }, condition()),
    h("form", { role: "search", onsubmit: submitted(search) }, box),
    h("div.actions", {}, zone, caller),
  );
}

function sideBar() {
  const entry = (/** @type {(typeof SECTIONS)[number]} */ section) =>
    !["search", "statement", "wallet"].includes(section.path) &&
    section.rights.some(api.can) &&
    h(
      "a",
      { key: section.name, href: `#/${section.path}`, "aria-current": section === shown.section && "page" },
      section.name,
    );
  const brand = h("span.brand", {}, h("img", { src: "ui/icon.svg", alt: "" }), "ciro");
  const about = header && h("span.about.dim", {}, `${header.status.environment} · ${header.status.version}`);
  return h("nav.side", { "aria-label": "Pages" }, brand, SECTIONS.map(entry), link("docs", "API"), about);
}

function loginForm() {
  const logIn = (/** @type {Record<string, string>} */ { token }) =>
    act("login", async () => {
      // An invitation is not sent, and a browser would use it up.
      if (token.replace(/\W/g, "").includes("ciro_j_"))
        throw new api.Refusal({ detail: "This is an invitation. Run `ciro login` with it, and then `ciro ui`." });
      if (!token.trim()) throw new api.Refusal({ detail: "Run `ciro ui`, or paste a token." });
      await api.logIn(token.replace(/[^!-~]/g, ""));
      loginEnd = null;
      needsLogin = false;
      if (location.hash === "#/login") location.hash = "#/";
    });
  const refusal = refusalOf("login") ?? loginEnd;
  const command = h("code", {}, "ciro-coordinator --local token create --name me --can operate,submit --expires 12h");
  const inputs = [
    field("Token", "token", { type: "password", autofocus: true }),
    h("button.primary", {}, "Log in"),
    !!refusal && problem(refusal),
  ];
  return h(
    "div.login",
    {},
    heading("Log in to ciro-coordinator"),
    card(
      null,
      h("p", {}, "Run ", h("code", {}, "ciro ui"), " on your computer. It opens this page with your login."),
      h("form.stack", { onsubmit: submitted(logIn) }, inputs),
      note("To make a token, run this on the machine of a node: ", command),
    ),
  );
}

function content() {
  const { section, view, error, at } = shown;
  if (location.hash === "#/login") return loginForm();
  if (!section) return [heading("There is no such page"), link("#/", "Go to the overview")];
  if (api.me && !section.rights.some(api.can))
    return [
      heading(section.name),
      note(`This page needs the right ${section.rights.join(" or ")}. `, link("#/login", "Log in")),
    ];
  if (!view) return [heading(shown.page?.title), error ? problem(error) : note("Loading…")];
  const member = api.otherMember();
  return [
    member && h("p.banner", { key: "member" }, `The node of this page did not answer. The page now uses ${member}.`),
    at &&
      isOld(at) &&
      h(
        "div.banner",
        { key: "age" },
        `As of ${clock(at)}, ${duration(Math.round((Date.now() - at) / 1000) * 1000)} ago. `,
        !!error && problem(error),
      ),
    h(isOld(at) ? "div.page.old" : "div.page", { key: location.hash }, view()),
  ];
}

function draw() {
  document.title = `${(!needsLogin && shown.page?.title) || "Log in"} · ciro-coordinator`;
  const skip = h("button.skip", { onclick: focusPage }, "Skip to the page");
  const root = /** @type {Element} */ (document.getElementById("app"));
  patch(
    root,
    h(
      "div",
      {},
      needsLogin
        ? h("main", { key: "login" }, loginForm())
        : [skip, sideBar(), topBar(), h("main", { tabindex: -1 }, content())],
    ),
  );
}

const reloadPage = repeat(loadPage, PAGE_EVERY);
const reloadHeader = repeat(loadHeader, HEADER_EVERY);

function reloadAll() {
  draw();
  reloadHeader();
  reloadPage();
}

addEventListener("hashchange", navigate);
history.scrollRestoration = "manual";
addEventListener("reload", reloadAll);
document.addEventListener("visibilitychange", reloadAll);
addEventListener("keydown", (event) => {
  if (event.key !== "/" || /** @type {Element} */ (event.target).matches("input, textarea, select")) return;
  event.preventDefault();
  /** @type {HTMLElement | null} */ (document.querySelector("[type=search]"))?.focus();
});
// Ages go on while requests hang.
setInterval(() => document.hidden || !isOld(shown.at) || draw(), HEADER_EVERY);
open();
