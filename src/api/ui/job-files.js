// Shows and downloads single files of an output or a checkpoint. It reads ranges, since an archive may have gigabytes.

import { Refusal, request } from "./api.js";
import { IMAGES, extensionOf, textOf } from "./archive.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { act, action, foreign, note, problem, refusalOf, save, table } from "./parts.js";
import { plainName, plainText } from "./terminal.js";

const TEXT_BYTES = 16 * 1024;
const IMAGE_BYTES = 16 << 20;
/** A single file passes through the browser's memory. */
export const FILE_BYTES = 256 << 20;

/** @typedef {import("./archive.js").Entry} Entry */

/** The address of the one image that is in memory. */
let imageUrl = "";

/** @param {() => string} url of the bytes, at the member that is in use */
export function fileViewer(url) {
  let size = 0;
  /** @type {() => Child} */
  let shown = () => null;

  /** @type {import("./archive.js").Read} */
  async function read(offset, length) {
    if (!length) return new Uint8Array();
    const response = await request(url(), { headers: { range: `bytes=${offset}-${offset + length - 1}` } }, [416]);
    size = Number(response.headers.get("content-range")?.split("/")[1] ?? response.headers.get("content-length"));
    if (response.status === 200 && !(size <= FILE_BYTES)) {
      await response.body?.cancel();
      throw new Refusal({ detail: "A proxy before the node sends no parts of files, and the whole is too large." });
    }
    const data = new Uint8Array(response.ok ? await response.arrayBuffer() : new ArrayBuffer(0));
    // A proxy may ignore the range.
    return response.status === 206 ? data : data.slice(offset, offset + length);
  }

  /** @param {Entry} file */
  async function show(file) {
    const content = await previewOf(file);
    shown = () => [file.name && h("h3", {}, foreign(plainName(file.name))), content()];
  }

  /**
   * @param {Entry} file
   * @returns {Promise<() => Child>}
   */
  async function previewOf(file) {
    const head = await read(file.offset, Math.min(file.size, TEXT_BYTES));
    const format = extensionOf(head);
    if (IMAGES[format] && file.size <= IMAGE_BYTES) {
      const image = new Blob([await read(file.offset, file.size)], { type: IMAGES[format] });
      URL.revokeObjectURL(imageUrl);
      const src = (imageUrl = URL.createObjectURL(image));
      return () => h("img.preview", { src, alt: plainName(file.name) || "The output" });
    }
    if (format === "txt" && file.size > TEXT_BYTES && file.name.endsWith(".log")) {
      const end = await endOf(file);
      return () => h("pre", { tabindex: 0 }, "…", end);
    }
    if (format === "txt" && file.size)
      return () => h("pre", { tabindex: 0 }, plainText(textOf(head)), file.size > TEXT_BYTES && "…");
    return () => note(file.size ? "There is no preview of this file." : "It is empty.");
  }

  /** @param {Entry} file */
  async function endOf({ offset, size }) {
    const length = Math.min(size, TEXT_BYTES);
    return plainText(textOf(await read(offset + size - length, length)));
  }

  /** @param {Entry[]} files */
  async function showFirstImage(files) {
    const image = files.find(({ name }) => /\.(png|jpe?g|gif|webp)$/i.test(name));
    if (image) await show(image);
  }

  /** @param {Entry} file */
  async function saveFile({ name, offset, size }) {
    const content = new Blob([await read(offset, size)], { type: "application/octet-stream" });
    save(URL.createObjectURL(content), plainName(name.split("/").at(-1) ?? name));
  }

  /** @type {Column<Entry>[]} */
  const columns = [
    {
      name: "File",
      kind: "text",
      cell: (file) =>
        h("button.link", { onclick: () => act("preview", () => show(file)) }, foreign(plainName(file.name))),
    },
    {
      name: "Size",
      kind: "number",
      cell: (file) =>
        file.size > FILE_BYTES
          ? bytes(file.size)
          : action(`↓ ${bytes(file.size)}`, [], () => saveFile(file), { key: `${file.offset} ${file.name}` }),
    },
  ];

  function preview() {
    const refusal = refusalOf("preview");
    return refusal ? problem(refusal) : shown();
  }

  /** @type {(files: Entry[], empty: string) => Child} */
  const list = (files, empty) => h("div.files", { key: "files" }, table(columns, files, { empty }));

  /** `size` is that of the whole, and known after the first read. */
  return { read, size: () => size, show, showFirstImage, endOf, preview, list };
}

/**
 * Resolves with the reason why the work has failed, or with null.
 * @param {Promise<unknown>} work
 * @returns {Promise<string | null>}
 */
export const failureOf = (work) =>
  work.then(
    () => null,
    (error) => (error instanceof Refusal ? error.message : "The node does not answer."),
  );
