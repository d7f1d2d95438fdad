// The check of a job: how far it is, what was checked of its lot, and what that cost.

import { amount } from "./amounts.js";
import { card, facts, shortId } from "./parts.js";

/** @type {Record<string, string>} */
const STATES = {
  no_result: "no result to check",
  held: "held until its lot has passed",
  passed: "its lot has passed",
  trusted: "a trusted worker ran it",
  unchecked: "not checked: its batch is not repeatable",
};

/** @param {string[]} ids */
const workers = (ids) => ids.length > 0 && ids.map((id) => [shortId(id, "workers"), " "]);

/** @param {Job} job */
export function checkCard({ check, free }) {
  if (!check) return null;
  const { lot } = check;
  return card(
    "Check",
    facts([
      ["State", STATES[check.state]],
      ["Judge", check.type],
      ["Lot", lot && `${lot.sample} of its ${lot.results} ${lot.results === 1 ? "result" : "results"} confirmed`],
      ["Checked by", workers(lot?.checkers ?? [])],
      ["Cost of the lot's checks", lot && !free && amount(lot.cost)],
      ["Check of this result", lot?.check && shortId(lot.check, "jobs")],
      ["Rejected results of", workers(check.rejected_workers)],
    ]),
  );
}
