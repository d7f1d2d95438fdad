// The output of a completed job: the start of a text, a raster image, or the files of a directory.

import { urlOf } from "./api.js";
import { extensionOf, listFiles } from "./archive.js";
import { h } from "./dom.js";
import { bytes, fileName, several } from "./format.js";
import { withFunctionFiles } from "./function-files.js";
import { failureOf, fileViewer } from "./job-files.js";
import { card, download, note } from "./parts.js";

/**
 * @param {string} id
 * @param {() => void} draw
 */
export function jobOutput(id, draw) {
  const url = () => urlOf("/jobs/{id}/output", { id });
  const viewer = fileViewer(url);
  let isAsked = false;
  let extension = "";
  /** @type {string | null} */
  let remark = "Loading…";
  /** @type {Maybe<import("./archive.js").Listing>} */
  let directory;

  async function open() {
    extension = extensionOf(await viewer.read(0, 512));
    draw();
    if (extension !== "tar") return viewer.show({ name: "", offset: 0, size: viewer.size() });
    directory = await withFunctionFiles(viewer.read, await listFiles(viewer.read, viewer.size()));
    await viewer.showFirstImage(directory.files);
  }

  /**
   * Reads apart from the page, so a slow worker delays nothing else. After an error the next refresh tries again.
   * @param {Job} job
   */
  function follow({ state, kept_by }) {
    if (isAsked || state !== "completed" || kept_by === "history") return;
    isAsked = true;
    void failureOf(open()).then((failure) => {
      remark = failure;
      isAsked = !failure;
      draw();
    });
  }

  /** @param {Job} job */
  function view(job) {
    if (job.state !== "completed" || job.kept_by === "history") return null;
    return card(
      "Output",
      remark ? note(remark) : viewer.preview(),
      directory && viewer.list(directory.files, "The directory is empty."),
      directory?.isComplete === false && note(`Only the first ${several(directory.files.length, "file")} are listed.`),
      h(
        "div.actions",
        { key: "downloads" },
        extension && download(`Download ${bytes(viewer.size())}`, url(), fileName(job, extension)),
        download("Receipt", urlOf("/jobs/{id}/receipt", { id }), fileName(job, "receipt.json")),
      ),
    );
  }

  return { follow, view };
}
