// The attempts that have failed on a worker, also those of jobs that a retry has completed.

import { get } from "./api.js";
import { h } from "./dom.js";
import { ago, several } from "./format.js";
import { errorLine } from "./jobs.js";
import { address, card, foreign, link, namedLink, state, table } from "./parts.js";
import { plainText } from "./terminal.js";

const ROWS = 5;
/** Bytes at the end of a log in which its last line is looked for. */
const END_BYTES = 1024;

/** @typedef {Api["FailedAttempt"]} Attempt */

/** @param {Api["FailingWorker"]} failing */
export const failingText = ({ jobs, type }) =>
  `has failed ${several(jobs, "job")} of type ${type} that other workers have completed`;

/** @param {Attempt} attempt */
async function lastErrorLine({ job_id: id, attempt }) {
  const read = (/** @type {number} */ offset) => get("/jobs/{id}/logs", { id, attempt, offset, format: "json" });
  const first = await read(0);
  const last = first.next_offset < first.size ? await read(Math.max(0, first.size - END_BYTES)) : first;
  const text = new TextDecoder().decode(Uint8Array.from(atob(last.data), (byte) => byte.charCodeAt(0)));
  return plainText(text).trim().split("\n").at(-1) ?? "";
}

/** Returns the function that draws the card. A completed job keeps no error, so the worker's log gives the cause. */
export function failedAttempts() {
  /** @type {Map<string, string>} */
  const lines = new Map();
  const key = (/** @type {Attempt} */ { job_id, attempt }) => `${job_id} ${attempt}`;

  /**
   * Reads each log once, apart from the page, so that a silent worker delays nothing.
   * @param {Attempt} attempt
   */
  function cause(attempt) {
    if (attempt.error) return errorLine(attempt.error);
    if (!lines.has(key(attempt))) {
      lines.set(key(attempt), "");
      lastErrorLine(attempt).then(
        (line) => lines.set(key(attempt), line),
        () => {}, // The link to the log leads to the reason why it cannot be read.
      );
    }
    return foreign(lines.get(key(attempt)));
  }

  /** @type {Column<Attempt>[]} */
  const columns = [
    { name: "Job", cell: (it) => namedLink(it.job_id, it.job_name, "jobs") },
    {
      name: "Error",
      kind: "text",
      cell: (it) => [
        h("span.clamp", {}, cause(it)),
        h("div", {}, link(address(`jobs/${it.job_id}`, { attempt: it.attempt }), `Log of attempt ${it.attempt}`)),
      ],
    },
    { name: "Job is now", kind: "extra", cell: (it) => state(it.job_state) },
    { name: "When", kind: "number", cell: (it) => ago(it.at) },
  ];

  /** @type {(attempts: Attempt[], total: number) => Element} */
  return (attempts, total) => {
    const empty = total ? "The jobs of its failures have left memory." : "No job has failed on it.";
    return card("Last failures", table(columns, attempts.slice(0, ROWS), { key, empty }));
  };
}
