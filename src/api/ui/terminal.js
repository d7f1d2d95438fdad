// The text that a terminal would show for what a program has printed: no colours, and progress bars in their last state.
//
// A worker wrote it, so no control character stays, and the time is linear in its length.

/** One escape sequence or control character, or one character that turns the direction of text. */
const CONTROL =
  // eslint-disable-next-line no-control-regex
  /(\x1b(?:\[[ -?]*[^\n\x1b]?|\][^\n\x07\x1b]*\x07?|[ -/]*[^\n\x1b]?)|[^\P{Cc}\t]|[\u202a-\u202e\u2066-\u2069])/u;

/** The most lines that the cursor goes up, as on a screen. */
const SCREEN_LINES = 100;

/**
 * Text after a carriage return replaces its whole line. Nested progress bars also move the cursor up.
 * @param {string} printed
 */
export function plainText(printed) {
  const lines = [""];
  let row = 0;
  let isAtStart = true;
  for (const piece of printed.split(CONTROL).filter(Boolean)) {
    if (!CONTROL.test(piece)) {
      lines[row] = isAtStart ? piece : lines[row] + piece;
      isAtStart = false;
    } else if (piece === "\r") {
      isAtStart = true;
    } else if (piece === "\n") {
      row += 1;
      lines[row] ??= "";
      isAtStart = true;
    } else if (/^.\[\d*[AF]$/.test(piece)) {
      row = Math.max(0, lines.length - SCREEN_LINES, row - (Number(piece.slice(2, -1)) || 1));
      isAtStart = true;
    } else if (piece === "\x1b[2K") {
      lines[row] = "";
    }
  }
  return lines.join("\n");
}

/**
 * A file's name in one line, with a mark for each character that would not show.
 * @param {string} name
 */
export const plainName = (name) => name.replace(/[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu, "\ufffd");
