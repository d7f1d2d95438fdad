// The market of one job: what workers lack while it waits, and who bid what when it was awarded.

import { amount } from "./amounts.js";
import { h } from "./dom.js";
import { duration, isStuck, sentence, several, words } from "./format.js";
import { bar, card, foreign, link, namedLink, note, state, table } from "./parts.js";

/** @type {Map<string, string>} */
const workerNames = new Map();

/** @param {Api["Explanation"]} why */
export function noteWorkerNames({ worker_names }) {
  for (const [id, name] of Object.entries(worker_names)) workerNames.set(id, name);
}

/** @param {Maybe<string>} id */
export const workerLink = (id) => namedLink(id, id && workerNames.get(id), "workers");

/** @param {Api["Explanation"]} why */
export function waiting({
  reason,
  workers,
  workers_omitted,
  changes,
  price,
  last_round,
  queue_position,
  queue_position_exact,
}) {
  if (reason === "awaits_jobs" || reason === "awaits_check") return null;
  const lack = (/** @type {Api["Misfit"]} */ { requirement, wanted, offered }) =>
    h("div", {}, h("b", {}, words(requirement)), ": needs ", foreign(wanted), "; has ", foreign(offered || "none"));
  const lacks = (/** @type {Api["WorkerFit"]} */ { misfits, lacks_now, eligible }) =>
    misfits.length || lacks_now
      ? [misfits.map(lack), lacks_now && h("div", {}, lacks_now)]
      : eligible && reason !== "waiting_for_limit" && h("span.dim", {}, "nothing");
  /** @type {Column<Api["WorkerFit"]>} */
  const freeGpus = { name: "Free GPUs", kind: "number", cell: ({ gpus }) => gpus && `${gpus.free} of ${gpus.total}` };
  const hasGpus = workers.some((worker) => worker.gpus);
  // The reason of a job that waits for the resources of others has its turn among them.
  const lacksRoom =
    reason === "waiting_for_resources" || workers.some((it) => it.eligible && it.lacks_now && it.gpus?.held);
  /** @type {Column<Api["WorkerFit"]>[]} */
  const fits = [
    { name: "Worker", cell: (worker) => workerLink(worker.worker_id) },
    { name: "State", cell: (worker) => state(worker.state) },
    { name: "Lacks", kind: "text", cell: lacks },
    ...(hasGpus ? [freeGpus] : []),
    { name: "Free slots", kind: "number.extra", cell: (worker) => worker.room },
  ];
  /** @type {Column<Api["LostBid"]>[]} */
  const bids = [
    { name: "Bidder", cell: (bid) => workerLink(bid.worker_id) },
    { name: "Why not", kind: "text", cell: (bid) => bid.detail },
    { name: "Price", kind: "number", cell: (bid) => amount(bid.price) },
  ];
  const advice = [
    ...changes.map(({ detail }) => sentence(detail)),
    ...(price?.would_do ? [`A price of ${amount(price.would_do)} would be enough`] : []),
  ];
  return card(
    "Why it waits",
    advice.length > 0 &&
      h(
        "ul",
        {},
        advice.map((text) => h("li", {}, foreign(text))),
      ),
    !!queue_position &&
      !isStuck(reason) &&
      !lacksRoom &&
      note(
        `${queue_position_exact ? "" : "At least "}${several(queue_position, "job")} ${queue_position === 1 ? "comes" : "come"} before it.`,
      ),
    table(fits, workers, {
      key: (worker) => worker.worker_id,
      empty: "No worker is registered. Start one with ciro-worker.",
    }),
    workers_omitted > 0 && note(`${several(workers_omitted, "more worker")} lack at least as much.`),
    (lacksRoom || reason === "waiting_for_limit") && h("p", {}, link("#/shares", "See who holds the workers")),
    !!last_round?.lost.length && [h("h3", {}, "Bids of the last round"), table(bids, last_round.lost)],
  );
}

/** @type {Record<string, string>} */
const FATES = {
  won: "Won",
  elsewhere: "Its free slots went to other jobs",
  let_down: "It had failed this job before",
  held_back: "It had never completed a job, and another bidder had",
};

/** @typedef {Api["Offer"] | Api["RankedBid"]} Bid */

/**
 * @param {Bid} offer
 * @param {Bid} winner
 * @returns {Record<string, boolean>}
 */
function dearer(offer, winner) {
  if (!("expected_bill" in offer && "expected_bill" in winner))
    return { "higher price": BigInt(offer.price) > BigInt(winner.price) };
  const isDearer = BigInt(offer.expected_bill) > BigInt(winner.expected_bill);
  return {
    "higher expected bill": isDearer,
    "the winner was tried": !isDearer && BigInt(offer.scored_bill) > BigInt(winner.scored_bill),
  };
}

/**
 * @param {Bid} offer
 * @param {Bid} winner
 * @param {Maybe<string>} winningPrice
 */
function outcome(offer, winner, winningPrice) {
  if (offer.fate !== "lost") return offer.fate === "won" ? state("won", FATES.won) : FATES[offer.fate];
  const worse = Object.entries({
    ...dearer(offer, winner),
    slower: offer.expected_ms > winner.expected_ms,
    "lower reputation": offer.reputation < winner.reputation,
    "more load": offer.load_permille > winner.load_permille + 20,
    farther: (offer.rtt_us ?? 0) > (winner.rtt_us ?? 0) + 5000,
    "not in a preferred region": !offer.preferred && winner.preferred,
    "close to another run": offer.near !== "apart",
  }).flatMap(([text, isWorse]) => (isWorse ? [text] : []));
  const change = winningPrice
    ? `It would have won at a price of about ${amount(winningPrice)}.`
    : "No price would have won.";
  return [`Lost: ${worse.join(", ") || "nearly equal"}. `, h("span.dim", {}, change)];
}

/**
 * @param {Job} job
 * @param {Api["Explanation"]} why
 */
export function market(job, { award, winning_prices, bids_left_out }) {
  if (!award) return null;
  if (!award.evidence)
    return card(
      "Market",
      note(
        "The bids of this award are no longer kept. ",
        workerLink(award.worker_id),
        ` won at a price of ${amount(award.price)}.`,
      ),
    );
  /** @type {Bid[]} */
  const offers = award.ranking?.places ?? award.evidence.offers;
  const bids = award.evidence.bids + bids_left_out;
  const score = (/** @type {Bid} */ bid) => ("score" in bid ? bid.score : Math.max(0, 1000 - bid.rank_cost / 1000));
  /** @type {Column<Bid>} */
  const bill = {
    name: "Expected bill",
    kind: "number",
    cell: (offer) => "expected_bill" in offer && amount(offer.expected_bill),
  };
  /** @type {Column<Bid>[]} */
  const columns = [
    { name: "Bidder", cell: (offer) => workerLink(offer.worker_id) },
    { name: "Price", kind: "number", cell: (offer) => amount(offer.price) },
    ...(award.ranking ? [bill] : []),
    { name: "Reputation", kind: "number.extra", cell: (offer) => offer.reputation },
    {
      name: "Round trip",
      kind: "number.extra",
      cell: (offer) => offer.rtt_us != null && duration(offer.rtt_us / 1000),
    },
    { name: "Score", cell: (offer) => bar(score(offer), 1000, Math.round(score(offer))) },
    { name: "Outcome", kind: "text", cell: (offer) => outcome(offer, offers[0], winning_prices[offer.worker_id]) },
  ];
  const rule = job.weights ? "the job's own weights" : `the policy “${words(job.policy)}”`;
  return card(
    "Market",
    note(`${offers.length} of ${several(bids, "bid")} for attempt ${award.attempt}, compared by ${rule}.`),
    table(columns, offers, { key: (offer) => offer.worker_id }),
  );
}
