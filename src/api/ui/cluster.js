// The members with their roles, logs and distances, and the changes of leader.

import { get, send } from "./api.js";
import { h } from "./dom.js";
import { ago, bytes, count, duration, short, time } from "./format.js";
import { action, card, facts, heading, link, note, shortId, state, table } from "./parts.js";

/** A member is shown as silent after this time, before it counts as dead. */
const SILENT_MS = 2000;

/** @type {Column<Api["Election"]>[]} */
const ELECTIONS = [
  { name: "New leader", cell: (election) => shortId(election.leader_id) },
  { name: "Term", kind: "number", cell: (election) => election.term },
  { name: "Without a leader", kind: "number", cell: (election) => duration(election.leaderless_ms) },
  { name: "When", kind: "number", cell: (election) => h("span", { title: time(election.at) }, ago(election.at)) },
];

/**
 * @param {Context} context
 * @returns {Page}
 */
export function clusterPage({ leader }) {
  async function load() {
    const [cluster, { elections }] = await Promise.all([get("/cluster"), get("/cluster/elections")]);
    return () => {
      // The header is asked more often, so it knows first.
      const leaderId = cluster.leader_id && leader();
      const role = (/** @type {Api["Member"]} */ member) => roleOf(member, leaderId, cluster.node_id);
      const [voters, dead] = [
        cluster.voters.length,
        cluster.members.filter((it) => it.voter && ["dead", "silent"].includes(role(it))).length,
      ];
      const spare = voters - dead - (Math.floor(voters / 2) + 1);
      const tolerance = spare < 0 ? "The majority is lost." : `${spare === 0 ? "No more" : spare} may fail.`;
      return [
        heading("Cluster"),
        h(
          leaderId ? "section.card" : "section.card.alarm",
          {},
          h(
            "p.lead",
            {},
            leaderId
              ? `Term ${cluster.term}. `
              : [
                  "There is no leader, so nothing can be changed. ",
                  cluster.last_leader_id && `The last one was ${short(cluster.last_leader_id)}. `,
                ],
            `${voters - dead} of ${voters} ${voters === 1 ? "voter answers" : "voters answer"}. ${tolerance}`,
            cluster.change_in_flight && ` A change is in progress: ${cluster.change_in_flight}.`,
          ),
        ),
        h(
          "div.columns",
          {},
          cluster.members.map((member) => memberCard(member, role(member), cluster)),
        ),
        h(
          "div.columns.two",
          {},
          card("Round trips", distances(cluster.members, role)),
          card(
            "Changes of leader",
            table(ELECTIONS, elections.slice(0, 8), {
              key: (election) => election.term,
              empty: "This node has seen no leader yet.",
            }),
            note(`As node ${short(cluster.node_id)} saw them since it started.`),
            cluster.handed_over?.detail &&
              note(
                `It gave leadership to ${short(cluster.handed_over.to)} ${ago(cluster.handed_over.at)}: `,
                cluster.handed_over.detail,
              ),
          ),
        ),
      ];
    };
  }
  return { title: "Cluster", load };
}

/**
 * A member counts as answering only if its last answer is known, and recent.
 * @param {Api["Member"]} member
 * @param {Maybe<string>} leaderId
 * @param {string} ownId
 */
function roleOf({ id, dead, voter, silent_ms }, leaderId, ownId) {
  if (id === leaderId) return "leader";
  if (id !== ownId && dead) return "dead";
  if (id !== ownId && (silent_ms ?? Infinity) > SILENT_MS) return "silent";
  return voter ? "follower" : "learner";
}

/** @param {Api["Storage"]} storage */
const isFull = (storage) => storage.free_bytes < storage.min_free_bytes;

/** @param {Api["Storage"]} storage */
const disk = (storage) => [
  `${bytes(storage.used_bytes)} used, ${bytes(storage.free_bytes)} free`,
  isFull(storage) && h("div", {}, state("unhealthy", "full, so it cannot lead")),
];

/**
 * @param {Api["Member"]} member
 * @param {string} role
 * @param {Api["Cluster"]} cluster
 */
function memberCard({ id, address, api_url, lag, silent_ms, storage, newest_level }, role, cluster) {
  const handOver = () => send("POST", "/cluster/transfer-leadership", {}, { to: id });
  return h(
    "section.card",
    { key: id, "aria-label": `Member ${short(id)}` },
    h(
      "h2.spread",
      {},
      h("span", {}, shortId(id), id === cluster.node_id && h("span.dim", {}, " this node")),
      state(role),
    ),
    facts([
      [
        "Log",
        lag == null ? "unknown" : lag === 0 ? "complete" : `${count(lag)} ${lag === 1 ? "entry" : "entries"} behind`,
      ],
      [
        "Last seen",
        role === "leader" || id === cluster.node_id
          ? "now"
          : silent_ms == null
            ? "unknown"
            : `${duration(silent_ms)} ago`,
      ],
      ["Disk", storage ? disk(storage) : "unknown"],
      ["Sync", storage && `${duration(storage.sync_p50_us / 1000)}, p99 ${duration(storage.sync_p99_us / 1000)}`],
      ["API", api_url && link(`${api_url}/#/cluster`, api_url)],
      ["Mesh", h("span.id", {}, address.split("/p2p/")[0])],
      ["Feature level", newest_level != null && newest_level > cluster.feature_level && `${newest_level} is possible`],
    ]),
    role === "follower" &&
      !!cluster.leader_id &&
      h(
        "div.actions",
        {},
        action("Make leader", ["operate"], handOver, { key: id, question: `Hand leadership over to ${short(id)}?` }),
      ),
  );
}

/**
 * The members on a circle, with the round trip on each line between them.
 * @param {Api["Member"][]} members
 * @param {(member: Api["Member"]) => string} role
 */
function distances(members, role) {
  const places = members.map((member, place) => {
    const angle = (2 * Math.PI * place) / members.length;
    return {
      member,
      x: 220 + 150 * Math.sin(angle),
      y: members.length > 1 ? (members.length === 3 ? 160 : 135) - 105 * Math.cos(angle) : 135,
    };
  });
  const pairs = places.flatMap((a, place) =>
    places.slice(place + 1).map((b) => {
      const micros = a.member.round_trips_us?.[b.member.id] ?? b.member.round_trips_us?.[a.member.id];
      return { a, b, text: micros == null ? "no link" : `${duration(micros / 1000)}`, isLinked: micros != null };
    }),
  );
  const lines = pairs.map(({ a, b, isLinked }) =>
    h(isLinked ? "line" : "line.broken", { x1: a.x, y1: a.y, x2: b.x, y2: b.y }),
  );
  const labels = pairs.map(({ a, b, text }) => h("text.trip", { x: (a.x + b.x) / 2, y: (a.y + b.y) / 2 + 4 }, text));
  const nodes = places.map(({ member, x, y }) =>
    h(
      `g.${role(member)}`,
      {},
      h("rect", { x: x - 44, y: y - 21, width: 88, height: 42, rx: 6 }),
      h("text.id", { x, y: y - 2 }, short(member.id)),
      h("text.role", { x, y: y + 13 }, role(member)),
    ),
  );
  const spoken = pairs.map(({ a, b, text }) => `${short(a.member.id)} to ${short(b.member.id)}: ${text}`).join(". ");
  return h(
    "svg.map",
    { viewBox: "0 0 440 270", role: "img", "aria-label": spoken || "One member" },
    lines,
    labels,
    nodes,
  );
}
