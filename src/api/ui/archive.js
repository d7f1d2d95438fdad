// Recognises the format of an output by its first bytes, and lists the files of a directory, which is a tar archive.
//
// A worker wrote these bytes. Only raster images get a media type, because they cannot have scripts.

const BLOCK = 512;

/** Bytes of one request, and the most requests and files for one list. */
const WINDOW = 64 * 1024;
const REQUESTS_MAX = 100;
const FILES_MAX = 500;

/** @typedef {{name: string, offset: number, size: number}} Entry */
/** @typedef {{files: Entry[], isComplete: boolean, offset: number}} Listing */
/** @typedef {(offset: number, size: number) => Promise<Uint8Array<ArrayBuffer>>} Read */

/** @type {[string, number, string][]} The extension, and the offset and the text of the signature. */
const FORMATS = [
  ["tar", 257, "ustar"],
  ["png", 0, "\x89PNG"],
  ["jpg", 0, "\xff\xd8\xff"],
  ["gif", 0, "GIF8"],
  ["webp", 8, "WEBP"],
  ["wav", 8, "WAVE"],
  ["mp4", 4, "ftyp"],
  ["pdf", 0, "%PDF"],
  ["gz", 0, "\x1f\x8b"],
  ["zip", 0, "PK\x03\x04"],
  ["npy", 1, "NUMPY"],
];

/** @type {Record<string, string>} */
export const IMAGES = { png: "image/png", jpg: "image/jpeg", gif: "image/gif", webp: "image/webp" };

/** @param {Uint8Array} bytes */
export const textOf = (bytes) => new TextDecoder().decode(bytes, { stream: true });

/** @param {Uint8Array} head */
export function extensionOf(head) {
  const known = FORMATS.find(([, offset, text]) =>
    [...text].every((letter, place) => head[offset + place] === letter.charCodeAt(0)),
  );
  return known?.[0] ?? (head.includes(0) || textOf(head).includes("\ufffd") ? "bin" : "txt");
}

/** @param {Uint8Array} field in octal digits, or in binary from 8 GiB on */
const sizeOf = (field) =>
  field[0] & 0x80 ? field.slice(1).reduce((size, byte) => size * 256 + byte, 0) : parseInt(textOf(field), 8);

/**
 * Reads only the headers, so a large archive costs little.
 * @param {Read} read
 * @param {number} end the size of the archive
 * @param {(name: string) => string | null} rename null leaves a file out
 * @param {{from?: number, most?: number}} part `from` is the `offset` of a listing that is not complete
 * @returns {Promise<Listing>}
 */
export async function listFiles(read, end, rename = (name) => name, { from = 0, most = FILES_MAX } = {}) {
  /** @type {Entry[]} */
  const files = [];
  let [window, start, requests, offset, longName] = [new Uint8Array(), 0, 0, from, ""];
  while (offset + BLOCK <= end) {
    const isFull = files.length >= most || requests > REQUESTS_MAX;
    if ((isFull && !longName) || requests > 2 * REQUESTS_MAX) return { files, isComplete: false, offset };
    // A long name of up to 8 blocks follows its header.
    if (Math.min(end, offset + 9 * BLOCK) > start + window.length)
      [window, start, requests] = [await read(offset, Math.min(WINDOW, end - offset)), offset, requests + 1];
    const header = window.subarray(offset - start);
    const text = (/** @type {number} */ at, /** @type {number} */ length) =>
      textOf(header.subarray(at, at + length)).split("\0")[0];
    const [size, kind] = [sizeOf(header.subarray(124, 136)), text(156, 1)];
    if (!(size >= 0 && offset + size <= end)) break;
    const name = kind === "0" && rename(longName || text(0, 100));
    if (name) files.push({ name, offset: offset + BLOCK, size });
    longName = kind === "L" ? text(BLOCK, 8 * BLOCK) : "";
    offset += BLOCK + Math.ceil(size / BLOCK) * BLOCK;
  }
  return { files, isComplete: true, offset };
}
