// What the page of a job shows if `ciro run` has made it: its command, how to continue it, and its own files.

import { me, urlOf } from "./api.js";
import { listFiles } from "./archive.js";
import { h } from "./dom.js";
import { bytes, fileName, several, time } from "./format.js";
import { FILE_BYTES, failureOf, fileViewer } from "./job-files.js";
import { action, address, card, download, facts, field, foreign, link, note } from "./parts.js";
import { plainName, plainText } from "./terminal.js";

const LOG = "ciro-output.log";
const KILLED = 137;
const OWN_FILE_BYTES = 2 << 20;

/**
 * A command for a shell. The id stands for a name that a shell would not take as one plain word.
 * @param {string} start
 * @param {{id: string, name?: string}} job
 */
export function command(start, { id, name }) {
  const word = [name, id].find((text) => /^\w[\w.+-]*$/.test(text ?? "")) ?? "NAME";
  return h("code", {}, `${start} ${word}`);
}

/** @param {Job} job */
export const fromAdvice = (job) => [
  "To continue from its files, use ",
  command("ciro run --from", job),
  " with your command, in the project's directory.",
];

/** @param {Job} job */
export function runCard(job) {
  if (!job.run) return null;
  const exitCode = job.state === "completed" ? 0 : job.state === "failed" ? job.error?.exit_code : null;
  return card(
    null,
    h("pre", { tabindex: 0, "aria-label": "Command" }, plainText(job.run.command)),
    facts([
      ["Project", foreign(plainName(job.run.project))],
      ["Sweep", job.sweep && link(address("batches", { tag: job.sweep.name }), foreign(job.sweep.name))],
      ["Values", job.sweep?.values.map((values) => h("div", {}, foreign(plainName(values.join(", ")))))],
      ["Exit code", exitCode],
    ]),
    (exitCode === KILLED || job.error?.code === "out_of_memory") &&
      job.state === "failed" &&
      note("It was killed, probably for lack of memory. ", h("code", {}, "--memory"), " gives it more."),
    job.finished_at && (job.saved || job.state === "completed") && note(fromAdvice(job)),
  );
}

/**
 * The path that `ciro fetch` gives an entry of the run's outputs. Null for what belongs to the runner.
 * @param {Job} job
 * @param {string} name
 * @returns {string | null}
 */
function ownPath(job, name) {
  const [, number, below] = name.match(/^ciro-parts\/(\d+)\/(.*)/s) ?? [];
  const values = job.sweep?.values[Number(number)];
  if (values) {
    const own = ownPath({ ...job, sweep: undefined }, below);
    return own && `${values.join(",")}/${own}`;
  }
  if (name.split("/").some((part) => part.startsWith(".ciro-"))) return null;
  if ([LOG, "ciro-left-out.txt"].includes(name)) return name;
  if (name.startsWith("project/")) return name.slice("project/".length);
  return name.startsWith("home/") ? `ciro-${name}` : `ciro-parent/${name}`;
}

/**
 * The checkpoint with the run's files, unless its result has them all.
 * @param {Job} job
 */
const checkpointOf = ({ state, saved }) => (state !== "completed" || saved?.final ? saved : null);

/**
 * The last save of the newest attempt, if the page lists an earlier save.
 * @param {Job} job
 */
const newerSaveOf = ({ attempt, last_saves, saved }) =>
  saved && last_saves?.find((it) => it.attempt === attempt && it.place !== "gone" && it.sha256 !== saved.sha256);

/** @param {Job} job */
const hasForeignCheckpoint = (job) => !!checkpointOf(job) && job.client !== me?.client;

/**
 * A cancelled run saves after its job has ended, and an offline worker when it is back.
 * @param {Job} job
 */
function awaitsLastSave({ attempt, finished_at, last_saves, save_failure, saved, state }) {
  const isSaved = saved?.attempt === attempt && (saved.last || saved.final);
  const isOffered = save_failure || last_saves?.some((it) => it.attempt === attempt);
  return !!finished_at && attempt > 0 && state !== "completed" && !isSaved && !isOffered;
}

/**
 * @param {string} id
 * @param {Maybe<{sha256: string, size: number}>} saved
 */
async function openArchive(id, saved) {
  const url = () => (saved ? urlOf("/files/{sha256}", { sha256: saved.sha256 }) : urlOf("/jobs/{id}/output", { id }));
  const viewer = fileViewer(url);
  if (!saved) await viewer.read(0, 1);
  // The last byte is padding. Without it no request has all of a small archive, which would count as fetched.
  return { viewer, url, end: (saved?.size ?? viewer.size()) - 1 };
}

/**
 * A small file of the runner in the last save of a run that has ended. Null if the caller cannot have it.
 * @param {Job} job
 * @param {string} name
 */
export async function readOwnFile(job, name) {
  const last = job.last_saves?.find((it) => it.attempt === job.attempt && it.place === "cluster");
  const saved = last ?? checkpointOf(job);
  if (job.files_removed || (saved ? job.client !== me?.client : job.state !== "completed")) return null;
  const { viewer, end } = await openArchive(job.id, saved);
  // Such names come first.
  const isCandidate = (/** @type {string} */ found) => (found === name || !found.startsWith(".") ? found : null);
  const [file] = (await listFiles(viewer.read, end, isCandidate, { most: 1 })).files;
  return file?.name === name && file.size <= OWN_FILE_BYTES ? viewer.read(file.offset, file.size) : null;
}

/**
 * @param {string} id
 * @param {() => void} draw
 */
export function runFiles(id, draw) {
  /** The digest of the checkpoint that was asked for last, or `result`. */
  let asked = "";
  /** @type {Maybe<{savedAt?: string, log?: string} & Awaited<ReturnType<typeof openArchive>> & import("./archive.js").Listing>} */
  let shown;
  /** @type {string | null} */
  let failure = null;
  let wanted = "";

  /**
   * @param {Job} job
   * @param {string} source
   * @param {Maybe<Job["saved"]>} saved
   */
  async function open(job, source, saved) {
    const archive = await openArchive(id, saved);
    const listing = await listFiles(archive.viewer.read, archive.end, (name) => ownPath(job, name));
    if (source !== asked) return;
    await archive.viewer.showFirstImage(listing.files);
    const file = listing.files.find(({ name }) => name === LOG);
    const log = file && (await archive.viewer.endOf(file));
    if (source === asked) shown = { ...archive, savedAt: saved?.final ? undefined : saved?.saved_at, log, ...listing };
  }

  /** @param {Job} job */
  async function listMore(job) {
    const before = shown;
    if (!before) return;
    const more = await listFiles(before.viewer.read, before.end, (name) => ownPath(job, name), { from: before.offset });
    if (shown === before) shown = { ...before, ...more, files: [...before.files, ...more.files] };
  }

  /** @param {Event} event */
  function oninput({ target }) {
    wanted = /** @type {HTMLInputElement} */ (target).value.toLowerCase();
    draw();
  }

  /**
   * Lists each new checkpoint, apart from the page. After an error the next refresh tries again.
   * @param {Job} job
   */
  function follow(job) {
    const saved = checkpointOf(job);
    const source = saved?.sha256 ?? (job.state === "completed" ? "result" : "");
    const isGone = job.kept_by === "history" || job.files_removed;
    if (!source || source === asked || isGone || hasForeignCheckpoint(job)) return;
    asked = source;
    void failureOf(open(job, source, saved)).then((reason) => {
      if (source !== asked) return;
      failure = reason;
      if (failure) [asked, shown] = ["", null];
      draw();
    });
  }

  /** @param {Job} job */
  function content(job) {
    if (job.files_removed) return note("They were removed from the cluster.");
    if (hasForeignCheckpoint(job)) return note("They are in a checkpoint, which only the run's client can read.");
    if (failure) return note(`The files cannot be listed: ${failure}`);
    if (!shown && job.save_failure?.kept) return note("The worker still has them.");
    if (!shown && !asked && awaitsLastSave(job)) return null;
    if (!shown) return note(asked ? "Loading…" : job.finished_at ? "The run has saved none." : "None is saved yet.");
    const matching = shown.files.filter(({ name }) => name.toLowerCase().includes(wanted));
    return [
      shown.savedAt && note(`As saved on ${time(shown.savedAt)}.`),
      shown.viewer.preview(),
      h(
        "div.filters",
        {},
        shown.files.length > 10 && field("Find a file", "file", { oninput }),
        !shown.isComplete && action("List more files", [], () => listMore(job)),
        shown.end < FILE_BYTES && download("Download all", shown.url(), fileName(job, "tar")),
      ),
      shown.viewer.list(matching, wanted ? "No listed file has that name." : "The run has written no file."),
      !shown.isComplete && note(`Only the first ${several(shown.files.length, "file")} are listed.`),
    ];
  }

  /** @param {Job} job */
  function view(job) {
    if (job.kept_by === "history") return null;
    const hasLarge = shown?.files.some((file) => file.size > FILE_BYTES);
    const newer = newerSaveOf(job);
    return card(
      "Files",
      job.checkpoint_warnings?.map((warning) => h("p", {}, "Warning: ", foreign(plainText(warning)))),
      content(job),
      job.saved?.left_out && shown?.savedAt && note("Missing or older: ", foreign(plainText(job.saved.left_out))),
      newer && note(`Newer files are ${newer.place === "worker" ? "on its worker" : "in its last save"}.`),
      !job.files_removed &&
        awaitsLastSave(job) &&
        note("Its worker has not sent its last save yet. Newer files may follow."),
      job.files_expire_at && note(`The cluster keeps them until ${time(job.files_expire_at)}.`),
      job.files_fetched === false && !job.files_expire_at && note("They stay until they are fetched."),
      (shown || failure || job.save_failure?.kept || newer) &&
        !job.files_removed &&
        note(
          command("ciro fetch", job),
          ` gets all files${hasLarge ? `, also those above ${bytes(FILE_BYTES)}` : ""}.`,
        ),
    );
  }

  return { follow, view, savedLog: () => shown?.log };
}
