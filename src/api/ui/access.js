// Tokens, and the newest entries of the audit.

import { exactAmount, onlyBalancesPay } from "./amounts.js";
import { Refusal, get, send } from "./api.js";
import { h } from "./dom.js";
import { ago, dated, time, withShortIds, words } from "./format.js";
import {
  act,
  action,
  address,
  card,
  copyButton,
  field,
  foreign,
  heading,
  link,
  note,
  problem,
  refusalOf,
  state,
  submitted,
  table,
} from "./parts.js";

const RIGHTS = ["submit", "spend", "metrics", "read", "operate", "admin"];
const DAY_SECS = 86400;
const DAYS_MAX = 36500;

/** The amount in the target of an entry of the audit, by its action. */
const AMOUNTS = new Map([
  ["balance_credit", /^\d+/],
  ["balance_set", /^\d+/],
  ["payout_correct", /(?<=^[+-])\d+/],
  ["payout_record", /(?<=, )\d+(?= to )/],
]);

/** @param {Api["AuditEntry"]} entry */
function target(entry) {
  const place = AMOUNTS.get(entry.action);
  return place ? entry.target.replace(place, (units) => exactAmount(units)) : entry.target;
}

/** @param {Api["Token"]} token */
const isFree = ({ prepaid, rights }) =>
  onlyBalancesPay() && !prepaid && rights.some((right) => ["submit", "admin"].includes(right));

/** @type {Column<Api["Token"]>[]} */
const TOKENS = [
  { name: "Name", cell: (token) => [h("span.clip", {}, foreign(token.name)), h("span.id.dim", {}, token.id)] },
  { name: "State", cell: (token) => state(token.state) },
  { name: "Rights", kind: "text", cell: (token) => token.rights.map((right) => h("span.tag", {}, right)) },
  {
    name: "Client",
    kind: "extra",
    cell: ({ client }) => h("span.clip", {}, link(address("jobs", { tab: "all", client }), foreign(client))),
  },
  { name: "Created", kind: "number.extra", cell: (token) => ago(token.created_at) },
  {
    name: "Expires",
    kind: "number.extra",
    cell: ({ expires_at }) => (expires_at ? dated(expires_at, { dateStyle: "medium" }) : "never"),
  },
  {
    name: "Actions",
    kind: "number",
    cell: ({ id, name, state }) =>
      state === "valid" &&
      action("Revoke", ["admin"], () => send("DELETE", "/tokens/{id}", { id }), {
        key: id,
        question: `Revoke the token ${name} (${id})? Its calls end at once.`,
      }),
  },
];

/**
 * @param {Context} context
 * @returns {Page}
 */
export function accessPage({ query }) {
  /** @type {Api["CreatedToken"] | null} */
  let created = null;

  const create = submitted(({ name, client, days, ...ticks }, form) =>
    act("create", async () => {
      const rights = Object.keys(ticks);
      if (!rights.length) throw new Refusal({ detail: "Choose at least one right." });
      const wish = { name, client: client || null, rights, ttl_secs: Number(days) * DAY_SECS };
      created = await send("POST", "/tokens", {}, wish);
      form.reset();
    }),
  );

  function tokenForm() {
    const refusal = refusalOf("create");
    const ticks = RIGHTS.map((right) => h("label.tick", {}, h("input", { type: "checkbox", name: right }), right));
    const inputs = [
      field("Name", "name", { required: true }),
      field("Client", "client", { placeholder: "the name" }),
      field("Valid for days", "days", { type: "number", min: 1, max: DAYS_MAX, value: 365, required: true }),
    ];
    return card(
      "New token",
      h(
        "form.filters",
        { onsubmit: create },
        inputs,
        h("fieldset", {}, h("legend", {}, "Rights"), ticks),
        h("button.primary", {}, "Create token"),
      ),
      refusal && problem(refusal),
      created && [
        h("pre.whole", {}, created.secret),
        h("div.actions", {}, copyButton(created.secret, "Copy token"), h("span.dim", {}, "It is shown only now.")),
        isFree(created.token) && note("No balance pays for its jobs, so they are free."),
      ],
    );
  }

  async function load() {
    const [access, { tokens }, audit] = await Promise.all([
      get("/access"),
      get("/tokens"),
      get("/audit", { order: "newest", limit: 25, cursor: query.cursor }),
    ]);
    if (tokens.some(({ id, state }) => id === created?.token.id && state !== "valid")) created = null;
    const names = new Map(tokens.map((token) => [token.id, token.name]));
    const named = (/** @type {string} */ text) =>
      names.has(text) ? [foreign(names.get(text)), h("div.id.dim", {}, text)] : foreign(withShortIds(text));
    /** @type {Column<Api["AuditEntry"]>[]} */
    const entries = [
      { name: "Action", cell: (entry) => words(entry.action) },
      { name: "Target", kind: "text", cell: (entry) => named(target(entry)) },
      { name: "Caller", cell: (entry) => named(entry.caller) },
      { name: "Address", kind: "extra", cell: (entry) => entry.address },
      { name: "Outcome", cell: ({ outcome }) => state(outcome === "done" ? outcome : "declined", words(outcome)) },
      { name: "When", kind: "number", cell: (entry) => h("span", { title: time(entry.at) }, ago(entry.at)) },
    ];
    tokens.sort((a, b) => Number(b.state === "valid") - Number(a.state === "valid") || a.name.localeCompare(b.name));
    return () => [
      heading("Access"),
      card(
        "Tokens",
        note(
          access.required
            ? "The API requires a token."
            : "The API is open: everybody who reaches it may use it without a token.",
        ),
        table(TOKENS, tokens, { key: (token) => token.id }),
      ),
      tokenForm(),
      card(
        "Audit",
        table(entries, audit.entries, { key: (entry) => entry.number, empty: "Nothing was changed yet." }),
        audit.next_cursor && h("p", {}, link(address("access", { cursor: audit.next_cursor }), "Older entries")),
      ),
    ];
  }
  return { title: "Access", load };
}
