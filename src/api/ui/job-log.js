// The log of one attempt of a job. It is read in parts, apart from the page, so a silent worker delays nothing else.

import { Refusal, get, optional, urlOf } from "./api.js";
import { h } from "./dom.js";
import { count, fileName, several } from "./format.js";
import { address, card, download, field, note, tabs } from "./parts.js";
import { plainText } from "./terminal.js";

/** Bytes from the end of each stream: on a job's page, and on that of its log, which is more than a worker keeps. */
const END_BYTES = 64 * 1024;
const WHOLE_BYTES = 5 << 20;
const MATCHES_MAX = 1000;
/** Milliseconds: the least between two parts, and the most for one. A node waits up to 20 s for new bytes. */
const PAUSE = 50;
const PATIENCE = 30_000;

const TITLES = { stderr: "Standard error", stdout: "Standard output", merged: "Output" };

/** @param {keyof typeof TITLES} name */
const newStream = (name) => ({
  name,
  text: "",
  /** The text as it is shown. */
  plain: "",
  offset: 0,
  isCut: false,
  hasEnded: false,
  isRead: false,
  decoder: new TextDecoder(),
});

const separateStreams = () => [newStream("stderr"), newStream("stdout")];

/**
 * @param {string} id
 * @param {Record<string, string>} query its `attempt` chooses one; by default the last
 * @param {() => void} draw
 */
export function jobLog(id, query, draw) {
  let [attempt, streams] = [0, [newStream("stderr")]];
  const [shownAt, reading] = [location.hash, new Set()];
  /** @type {Refusal | null} */
  let refusal = null;
  let wanted = "";
  const most = query.log ? WHOLE_BYTES : END_BYTES;

  /** @param {ReturnType<typeof newStream>} stream */
  async function read(stream) {
    // A hidden page must not hold two of the browser's six connections to the node.
    while (!stream.hasEnded && streams.includes(stream) && location.hash === shownAt && !document.hidden) {
      const follow = `${stream.isRead}`;
      const part = await optional(
        get(
          "/jobs/{id}/logs",
          { id, attempt, stream: stream.name, offset: stream.offset, format: "json", follow },
          PATIENCE,
        ),
      );
      // The node cannot merge the streams if both have bytes and the worker has dropped some.
      if (part instanceof Refusal && part.problem.code === "no_log" && stream.name === "merged")
        return void (streams = separateStreams());
      if (part instanceof Refusal) return void (refusal = part);
      refusal = null;
      const gap =
        query.log && stream.text && part.offset > stream.offset
          ? `\n[${count(part.offset - stream.offset)} bytes were dropped]\n`
          : "";
      const text =
        stream.text +
        gap +
        stream.decoder.decode(
          Uint8Array.from(atob(part.data), (byte) => byte.charCodeAt(0)),
          { stream: true },
        );
      stream.isCut ||= part.offset > stream.offset || text.length > most;
      stream.offset = Math.max(part.next_offset, query.log ? 0 : part.size - most);
      [stream.text, stream.hasEnded] = [stream.offset > part.next_offset ? "" : text.slice(-most), part.ended];
      stream.isCut ||= stream.offset > part.next_offset;
      stream.plain = plainText(stream.text);
      stream.isRead = true;
      show();
      await new Promise((resolve) => setTimeout(resolve, part.size - part.offset > most ? 10 * PAUSE : PAUSE));
    }
  }

  /**
   * Follows both streams, which are one for a run. After an error the next refresh tries again, and the frame tells if the node is gone.
   * @param {Job} job
   * @param {Api["Attempt"][]} attempts
   */
  function follow(job, attempts) {
    const chosen = Number(query.attempt) || (attempts.at(-1)?.attempt ?? 0);
    if (!chosen || job.kept_by === "history") return;
    if (chosen !== attempt) [attempt, streams] = [chosen, job.run ? [newStream("merged")] : separateStreams()];
    for (const stream of streams.filter((it) => !reading.has(it) && !it.hasEnded)) {
      reading.add(stream);
      void Promise.allSettled([read(stream)]).then(() => reading.delete(stream) && show());
    }
  }

  /** Stays at the end unless the user has scrolled away. */
  function show() {
    const boxes = () => [...document.querySelectorAll("pre.log")];
    const scrolledAway = boxes().filter((box) => box.scrollTop + box.clientHeight < box.scrollHeight - 8);
    draw();
    for (const box of boxes()) if (!scrolledAway.includes(box)) box.scrollTop = box.scrollHeight;
  }

  /** @param {string} text */
  function matching(text) {
    if (!wanted) return text;
    const found = text
      .split("\n")
      .flatMap((line, place) => (line.toLowerCase().includes(wanted) ? [`${place + 1}: ${line}`] : []));
    return [`Found in ${several(found.length, "line")}.`, ...found.slice(0, MATCHES_MAX)].join("\n");
  }

  /** @param {Job} job */
  function tools(job) {
    const oninput = (/** @type {Event} */ { target }) => (
      (wanted = /** @type {HTMLInputElement} */ (target).value.toLowerCase()),
      draw()
    );
    return h(
      "div.filters",
      {},
      query.log
        ? field("Search the log", "line", { oninput })
        : h("a.button", { href: address(`jobs/${id}`, { ...query, log: "whole" }) }, "Open the whole log"),
      download("Download log", urlOf("/jobs/{id}/logs", { id, attempt }), fileName(job, "log")),
    );
  }

  /**
   * @param {Job} job
   * @param {Api["Attempt"][]} attempts
   * @param {Maybe<string>} [saved] the end of the output among a run's files
   */
  function view(job, attempts, saved) {
    if (!attempt) return null;
    const texts = streams
      .filter(({ text }) => text && (job.run || !(text.includes("\0") && text.includes("\ufffd"))))
      .map(({ name, plain, isCut }) => [
        h("h3", { key: name }, TITLES[name], isCut && !query.log && ", its end"),
        h(query.log ? "pre.log.tall" : "pre.log", { key: name, tabindex: 0 }, matching(plain)),
      ]);
    const choices = attempts
      .slice(-10)
      .map(
        ({ attempt: number }) =>
          /** @type {[Child, string, boolean]} */ ([
            `Attempt ${number}`,
            address(`jobs/${id}`, { ...query, attempt: number }),
            number === attempt,
          ]),
      );
    return card(
      "Log",
      choices.length > 1 && tabs("Logs of attempts", choices),
      query.log && tools(job),
      texts,
      !query.log && texts.length > 0 && tools(job),
      refusal ? note(refusal.message) : !texts.length && note("The attempt has printed no text."),
      refusal &&
        saved &&
        !texts.length && [h("h3", {}, "The end of its saved output"), h("pre.log", { tabindex: 0 }, saved)],
    );
  }
  return { follow, view };
}
