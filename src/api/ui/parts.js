// The parts that pages are made of.

import { Refusal, can, hasToken, request } from "./api.js";
import { h } from "./dom.js";
import { short, withShortIds, words } from "./format.js";

/** The sign and the colour of each state. Red is for what needs a person. */
const STATES = Object.entries({
  "● blue": "running assigned busy leader",
  "✓ good": "completed healthy online connected won valid done delivered settled agreed",
  "✕ bad": "failed raised unhealthy dead down banned given_up parked",
  "▲ warn": "degraded draining drained silent paused connecting worker_lost lease_expired deadline_passed outvoted",
  "⊘ dim": "cancelled disabled offline revoked expired declined",
});

/**
 * @param {string} name
 * @param {string} [label]
 */
export function state(name, label = name === "pending" ? "waiting" : words(name)) {
  const [sign, colour] = (STATES.find(([, names]) => names.split(" ").includes(name))?.[0] ?? "○ dim").split(" ");
  return h(`span.state.${colour}`, {}, h("span", { "aria-hidden": "true" }, sign), label);
}

/**
 * @param {string} path
 * @param {Params} query
 */
export function address(path, query = {}) {
  const pairs = Object.entries(query).flatMap(([name, value]) =>
    value == null || value === "" ? [] : [[name, `${value}`]],
  );
  return `#/${path}${pairs.length ? `?${new URLSearchParams(pairs)}` : ""}`;
}

/** @type {(href: string, ...children: Child[]) => Element} */
export const link = (href, ...children) => h("a", { href }, children);

/**
 * The end of an id, as a link if its kind has a page that the caller may see.
 * @param {Maybe<string>} id
 * @param {"jobs" | "workers"} [kind]
 */
export function shortId(id, kind) {
  if (!id) return null;
  const isLink = kind === "jobs" || (kind && can("read"));
  return h(isLink ? "a.id" : "span.id", { href: isLink && `#/${kind}/${id}`, title: id }, short(id));
}

/**
 * A job or worker by its name. Names are not unique, so the short id stands beside it.
 * @param {Maybe<string>} id
 * @param {Maybe<string>} name
 * @param {"jobs" | "workers"} kind
 */
export function namedLink(id, name, kind) {
  if (!id || !name) return shortId(id, kind);
  const hasPage = kind !== "workers" || can("read");
  return h(
    hasPage ? "a.named" : "span.named",
    { href: hasPage ? `#/${kind}/${id}` : null, title: name },
    h("bdi.clip", {}, name),
    " ",
    h("span.id.dim", {}, short(id)),
  );
}

/**
 * @param {string} text
 * @param {string} label
 */
export function copyButton(text, label) {
  /** @param {Event} event */
  const onclick = async ({ currentTarget }) => {
    const button = /** @type {Element} */ (currentTarget);
    // Pages on plain HTTP have no clipboard.
    if (!navigator.clipboard) return prompt(label, text);
    await navigator.clipboard.writeText(text);
    button.textContent = "Copied";
  };
  return h("button.quiet", { type: "button", onclick }, label);
}

/**
 * Text of a client or worker. It can not turn the direction of the text around it.
 * @param {Maybe<string>} text
 */
export const foreign = (text) => text && h("bdi", {}, text);

/** @type {(title: Child, ...children: Child[]) => Element} */
export const card = (title, ...children) =>
  h("section.card", { key: typeof title === "string" ? title : null }, title && h("h2", {}, title), children);

/** @type {(title: Child, ...actions: Child[]) => Element} */
export const heading = (title, ...actions) => h("div.heading", {}, h("h1", {}, title), h("div.actions", {}, actions));

/** @type {(...children: Child[]) => Element} */
export const note = (...children) => h("p.dim", {}, children);

/** @param {[string, Child][]} pairs those without a value are left out */
export function facts(pairs) {
  const given = pairs.filter(([, value]) => value != null && value !== "" && value !== false);
  return h(
    "dl",
    {},
    given.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
  );
}

/**
 * @template Row
 * @param {Column<Row>[]} columns
 * @param {Row[]} rows
 * @param {{key?: (row: Row) => string | number, empty?: Child}} options
 */
export function table(columns, rows, { key, empty } = {}) {
  if (!rows.length) return note(empty);
  const head = columns.map(({ name, kind, heading }) => h(`th.${kind ?? ""}`, { scope: "col" }, heading ?? name));
  const cells = (/** @type {Row} */ row) =>
    columns.map(({ name, cell, kind }) => h(`td.${kind ?? ""}`, { "data-name": name }, cell(row, rows)));
  const body = rows.map((row) => withRefusalsBelow(h("tr", { key: key?.(row) }, cells(row))));
  return h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body));
}

/**
 * The cell of a button has no room for a sentence, so its refusal moves to a row of its own.
 * @param {Element} row
 */
function withRefusalsBelow(row) {
  const refusals = [...row.querySelectorAll(".problem")];
  return [row, refusals.length > 0 && h("tr.refusal", {}, h("td.text", { colspan: row.children.length }, refusals))];
}

/**
 * @param {number} part
 * @param {number} whole
 * @param {Child} label
 */
export function bar(part, whole, label) {
  const width = `${whole > 0 ? Math.min(100, (100 * part) / whole) : 0}%`;
  const filled = h(
    "svg",
    { "aria-hidden": "true" },
    h("rect.track", { width: "100%", height: "100%" }),
    h("rect.blue", { width, height: "100%" }),
  );
  return h("span.bar", {}, filled, h("span", {}, label));
}

/** @param {unknown} error */
export function problem(error) {
  const { detail, hint } = error instanceof Refusal ? error.problem : { detail: "The node does not answer.", hint: "" };
  return h("p.problem", { role: "alert" }, detail && withShortIds(detail), hint && h("span.dim", {}, ` ${hint}`));
}

/**
 * Asks in a dialog. Resolves with whether the user agrees.
 * @param {string} question
 * @param {string} yes
 * @returns {Promise<boolean>}
 */
export function confirmed(question, yes) {
  const answer = (/** @type {string} */ value) => () => dialog.close(value);
  const buttons = [
    h("button", { onclick: answer(""), autofocus: true }, "Back"),
    h("button.primary", { onclick: answer("yes") }, yes),
  ];
  const dialog = /** @type {HTMLDialogElement} */ (
    h("dialog", { "aria-label": question }, h("p", {}, question), h("div.actions", {}, buttons))
  );
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    });
  });
}

/**
 * The actions that run or were refused, by their keys.
 * @type {Map<string, "runs" | Error>}
 */
const actions = new Map();

export const forgetActions = () => actions.clear();

/** Makes the frame load and draw the page again. */
const reload = () => dispatchEvent(new Event("reload"));

/**
 * Runs an action unless it runs already. `refusalOf` tells how it ended.
 * @param {string} key
 * @param {() => Promise<unknown>} work
 */
export async function act(key, work) {
  if (actions.get(key) === "runs") return;
  actions.set(key, "runs");
  reload();
  await work().then(
    () => actions.delete(key),
    (error) => actions.set(key, error),
  );
  reload();
}

/** @param {string} key */
export function refusalOf(key) {
  const outcome = actions.get(key);
  return outcome instanceof Error ? outcome : null;
}

/**
 * A button that changes something. It names the right that the caller lacks, and shows a refusal beside it.
 * @param {string} label
 * @param {string[]} rights one of them is needed
 * @param {() => Promise<unknown>} work
 * @param {{question?: string, key?: string}} options
 */
export function action(label, rights, work, { question, key = label } = {}) {
  const ask = async () => (!question || (await confirmed(question, label))) && work();
  const [isAllowed, refusal] = [rights.length === 0 || rights.some(can), refusalOf(key)];
  const title = !isAllowed && `Needs the right ${rights.join(" or ")}`;
  const attributes = {
    key,
    type: "button",
    disabled: !isAllowed,
    title,
    "aria-busy": `${actions.get(key) === "runs"}`,
  };
  // The second half of a double click would hit the button that has taken this one's place.
  const onclick = (/** @type {Event} */ event) => /** @type {UIEvent} */ (event).detail < 2 && act(key, ask);
  return [h("button", { ...attributes, onclick }, label), refusal && problem(refusal)];
}

/**
 * @param {string} url
 * @param {string} name
 */
export function save(url, name) {
  /** @type {HTMLElement} */ (h("a", { href: url, download: name })).click();
  if (url.startsWith("blob:")) setTimeout(() => URL.revokeObjectURL(url), 60000);
}

/**
 * A link can not send a token, and names only files of the page's own origin. Then the page fetches the file itself.
 * @param {string} label
 * @param {string} url
 * @param {string} name
 * @param {string[]} rights
 */
export function download(label, url, name, rights = []) {
  if (!hasToken() && url.startsWith(`${location.origin}/`)) return h("a.button", { href: url, download: name }, label);
  return action(label, rights, async () => save(URL.createObjectURL(await (await request(url)).blob()), name), {
    key: url,
  });
}

/**
 * A labelled input.
 * @param {string} label
 * @param {string} name
 * @param {Record<string, Maybe<string | number | boolean | import("./dom.js").Handler>>} attributes
 */
export const field = (label, name, attributes = {}, tag = "input") =>
  h(
    "label",
    { key: name },
    h("span", {}, label),
    h(
      tag,
      { name, autocomplete: "off", spellcheck: "false", ...attributes },
      tag === "textarea" && `${attributes.value ?? ""}`,
    ),
  );

/**
 * @param {(values: Record<string, string>, form: HTMLFormElement) => unknown} use
 * @returns {(event: Event) => void}
 */
export const submitted = (use) => (event) => {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.currentTarget);
  use(Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, `${value}`])), form);
};

/**
 * @param {string} label
 * @param {[Child, string, boolean][]} choices the text, the address, and whether it is the current one
 */
export const tabs = (label, choices) =>
  h(
    "nav.tabs",
    { "aria-label": label },
    choices.map(([text, href, isCurrent]) => h("a", { href, "aria-current": isCurrent && "true" }, text)),
  );
