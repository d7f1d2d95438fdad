// What the page of a job shows if `ciro run` has made it: its command, how to continue it, and its own files.

import { me, urlOf } from "./api.js";
import { listFiles } from "./archive.js";
import { h } from "./dom.js";
import { bytes, several, time } from "./format.js";
import { FILE_BYTES, failureOf, fileViewer } from "./job-files.js";
import { card, facts, foreign, note } from "./parts.js";
import { plainName, plainText } from "./terminal.js";

/**
 * A command for a shell. The id stands for a name that a shell would not take as one plain word.
 * @param {string} start
 * @param {Job} job
 */
const command = (start, { id, name }) => h("code", {}, `${start} ${name && /^\w[\w.+-]*$/.test(name) ? name : id}`);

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
      ["Exit code", exitCode],
    ]),
    job.finished_at && (job.saved || job.state === "completed") && note(fromAdvice(job)),
  );
}

/**
 * The path that `ciro fetch` gives an entry of the run's outputs. Null for what belongs to the runner.
 * @param {string} name
 */
function ownPath(name) {
  if (name.split("/").some((part) => part.startsWith(".ciro-"))) return null;
  if (["ciro-output.log", "ciro-left-out.txt"].includes(name)) return name;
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
 * @param {string} id
 * @param {() => void} draw
 */
export function runFiles(id, draw) {
  /** The digest of the checkpoint that was asked for last, or `result`. */
  let asked = "";
  /** @type {Maybe<{viewer: ReturnType<typeof fileViewer>, savedAt?: string} & import("./archive.js").Listing>} */
  let shown;
  /** @type {string | null} */
  let failure = null;

  /**
   * @param {string} source
   * @param {Maybe<Job["saved"]>} saved
   */
  async function open(source, saved) {
    const viewer = fileViewer(() =>
      saved ? urlOf("/files/{sha256}", { sha256: saved.sha256 }) : urlOf("/jobs/{id}/output", { id }),
    );
    if (!saved) await viewer.read(0, 1);
    // The last byte is padding. Without it no request has all of a small archive, which would count as fetched.
    const listing = await listFiles(viewer.read, (saved?.size ?? viewer.size()) - 1, ownPath);
    if (source !== asked) return;
    await viewer.showFirstImage(listing.files);
    if (source === asked) shown = { viewer, savedAt: saved?.final ? undefined : saved?.saved_at, ...listing };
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
    void failureOf(open(source, saved)).then((reason) => {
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
    if (!shown) return note(asked ? "Loading…" : job.finished_at ? "The run has saved none." : "None is saved yet.");
    return [
      shown.savedAt && note(`As saved on ${time(shown.savedAt)}.`),
      shown.viewer.preview(),
      shown.viewer.list(shown.files, "The run has written no file."),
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

  return { follow, view };
}
