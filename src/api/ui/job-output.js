// The output of a completed job: the start of a text, a raster image, or the files of a directory.

import { Refusal, optional, request, urlOf } from "./api.js";
import { IMAGES, extensionOf, listFiles, textOf } from "./archive.js";
import { h } from "./dom.js";
import { bytes, fileName, several } from "./format.js";
import { act, action, card, download, foreign, note, problem, refusalOf, save, table } from "./parts.js";

const TEXT_BYTES = 16 * 1024;
const IMAGE_BYTES = 16 << 20;
/** A single file of a directory passes through the browser's memory. */
const FILE_BYTES = 256 << 20;

/** @typedef {import("./archive.js").Entry} Entry */

/** The address of the one image that is in memory. */
let imageUrl = "";

/**
 * @param {string} id
 * @param {() => void} draw
 */
export function jobOutput(id, draw) {
  let [isAsked, size, extension, shownName] = [false, 0, "", ""];
  /** @type {() => Child} */
  let preview = () => note("Loading…");
  /** @type {Maybe<{files: Entry[], isComplete: boolean}>} */
  let directory;

  /** @type {import("./archive.js").Read} */
  async function read(offset, length) {
    if (!length) return new Uint8Array();
    const response = await request(
      urlOf("/jobs/{id}/output", { id }),
      { headers: { range: `bytes=${offset}-${offset + length - 1}` } },
      [416],
    );
    size = Number(response.headers.get("content-range")?.split("/")[1] ?? response.headers.get("content-length"));
    const data = new Uint8Array(response.ok ? await response.arrayBuffer() : new ArrayBuffer(0));
    // A proxy may ignore the range.
    return response.status === 206 ? data : data.slice(offset, offset + length);
  }

  /** @param {Entry} file */
  async function show(file) {
    const head = await read(file.offset, Math.min(file.size, TEXT_BYTES));
    const format = extensionOf(head);
    if (IMAGES[format] && file.size <= IMAGE_BYTES) {
      const image = new Blob([await read(file.offset, file.size)], { type: IMAGES[format] });
      URL.revokeObjectURL(imageUrl);
      const src = (imageUrl = URL.createObjectURL(image));
      preview = () => h("img.preview", { src, alt: file.name || "The output" });
    } else if (format === "txt" && file.size)
      preview = () => h("pre", { tabindex: 0 }, textOf(head), file.size > TEXT_BYTES && "…");
    else preview = () => note(file.size ? "There is no preview of this file." : "It is empty.");
    shownName = file.name;
  }

  async function open() {
    extension = extensionOf(await read(0, 512));
    draw();
    if (extension !== "tar") return show({ name: "", offset: 0, size });
    directory = await listFiles(read, size);
    preview = () => null;
    const image = directory.files.find(({ name }) => /\.(png|jpe?g|gif|webp)$/i.test(name));
    if (image) await show(image);
  }

  /**
   * Reads apart from the page, so a slow worker delays nothing else. After an error the next refresh tries again.
   * @param {Job} job
   */
  function follow({ state, kept_by }) {
    if (isAsked || state !== "completed" || kept_by === "history") return;
    isAsked = true;
    void optional(open())
      .catch(() => new Refusal({ detail: "The node does not answer." }))
      .then((refusal) => {
        if (refusal) [isAsked, preview] = [false, () => note(refusal.message)];
        draw();
      });
  }

  /** @param {Entry} file */
  async function saveFile({ name, offset, size }) {
    const content = new Blob([await read(offset, size)], { type: "application/octet-stream" });
    save(URL.createObjectURL(content), name.split("/").at(-1) ?? name);
  }

  /** @type {Column<Entry>[]} */
  const columns = [
    {
      name: "File",
      kind: "text",
      cell: (file) => h("button.link", { onclick: () => act("preview", () => show(file)) }, foreign(file.name)),
    },
    {
      name: "Size",
      kind: "number",
      cell: (file) =>
        file.size > FILE_BYTES
          ? bytes(file.size)
          : action(`↓ ${bytes(file.size)}`, [], () => saveFile(file), { key: `${file.offset}` }),
    },
  ];

  /** @param {Job} job */
  function view(job) {
    if (job.state !== "completed" || job.kept_by === "history") return null;
    const refusal = refusalOf("preview");
    return card(
      "Output",
      shownName && h("h3", {}, foreign(shownName)),
      refusal ? problem(refusal) : preview(),
      directory && h("div.files", {}, table(columns, directory.files, { empty: "The directory is empty." })),
      directory?.isComplete === false && note(`Only the first ${several(directory.files.length, "file")} are listed.`),
      h(
        "div.actions",
        { key: "downloads" },
        extension && download(`Download ${bytes(size)}`, urlOf("/jobs/{id}/output", { id }), fileName(job, extension)),
        download("Receipt", urlOf("/jobs/{id}/receipt", { id }), fileName(job, "receipt.json")),
      ),
    );
  }

  return { follow, view };
}
