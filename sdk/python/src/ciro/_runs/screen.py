"""Everything that the command `ciro` prints: its own lines, progress, and the output of a run.

Invariants, since a stranger's worker chooses that output, and also names and errors

* Only colours, and the movements that progress bars need, reach a terminal or a pipe.
* A run's output moves the cursor no higher than its own first line after one of ours.
"""

import codecs
import contextlib
import os
import re
import stat
import sys
import time
from collections.abc import Callable, Iterator
from typing import TextIO

from .._progress import tqdm

_CONTROLS = "\x00-\x07\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff"
# A line end, a control sequence, a string such as a title or a link, a short escape, or a control character.
_SPECIAL = re.compile(
    rf"\n|\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]P^_X][^\x07\x1b\n]*(?:\x07|\x1b\\)|\x1b[ -/]*[0-~]|[{_CONTROLS}]"
)
_UNFINISHED = re.compile(r"\x1b(?:\[[0-?]{0,64}|\][^\x07\x1b\n]{0,2048}\x1b?|[ -/]?)\Z")
# Colours, erasing in the line, and movements in the line.
_ALLOWED = re.compile(r"\x1b\[(?:[0-9;:]{0,64}m|[012]?K|[0-9]{0,3}[CDG])")
_UP = re.compile(r"\x1b\[([0-9]{0,3})([AF])")
_RESET = "\x1b[0m"

# Without a terminal, long work reports at this interval.
_REPORT_SECS = 15


class Filter:
    """Removes from one stream all that may not reach a terminal."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._held = ""
        # The lines that the cursor may go up.
        self.depth = 0

    def feed(self, data: bytes) -> str:
        text = self._held + self._decoder.decode(data)
        end = unfinished.start() if (unfinished := _UNFINISHED.search(text, max(0, len(text) - 2100))) else len(text)
        self._held = text[end:]
        return _SPECIAL.sub(self._allowed, text[:end])

    def _allowed(self, match: re.Match[str]) -> str:
        if match[0] == "\n":
            self.depth += 1
            return "\n"
        if up := _UP.fullmatch(match[0]):
            lines = min(int(up[1] or 1) or 1, self.depth)
            self.depth -= lines
            return f"\x1b[{lines}{up[2]}" if lines else ""
        return match[0] if _ALLOWED.fullmatch(match[0]) else ""


class Output:
    """One stream of a run's output. A regular file gets the bytes as they are."""

    def __init__(self, stream: TextIO) -> None:
        self._stream, self._filter = stream, Filter()
        self._is_raw = stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
        self._is_in_line = self._has_colour = self._has_warned = False
        _outputs.append(self)

    def write(self, data: bytes) -> None:
        if not self._is_raw:
            self._warn_of_binary(data)
            data = self._filter.feed(data).encode(self._stream.encoding, "replace")
        if data:
            self._is_in_line = not data.endswith(b"\n")
            self._has_colour |= b"\x1b" in data and not self._is_raw
            self._send(data)

    def _warn_of_binary(self, data: bytes) -> None:
        if b"\0" in data and not self._has_warned:
            self._has_warned = True
            say("warning: the output has binary data, which only `> FILE` and ciro-output.log get unchanged")

    def make_way(self) -> None:
        """Lets one of our lines begin at the margin, without a colour."""
        self._filter.depth = 0
        if self._stream.isatty() or is_same_place(self._stream, sys.stderr):
            self._send(_RESET.encode() * self._has_colour + b"\n" * self._is_in_line)
            self._is_in_line = self._has_colour = False

    def _send(self, data: bytes) -> None:
        try:
            self._stream.buffer.write(data)
            self._stream.buffer.flush()
        except BrokenPipeError:
            # As after `| head`. The files must still arrive.
            os.dup2(os.open(os.devnull, os.O_WRONLY), self._stream.fileno())


_outputs: list[Output] = []


def say(text: str) -> None:
    """Prints whole lines of our own to standard error."""
    for output in _outputs:
        output.make_way()
    with contextlib.suppress(BrokenPipeError):
        for line in text.split("\n"):
            print(f"ciro: {plain(line)}", file=sys.stderr, flush=True)


def can_ask() -> bool:
    """A process in the background would be stopped by its read."""
    if not (os.isatty(0) and os.isatty(2)):
        return False
    try:
        return sys.platform == "win32" or os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return True


def ask(question: str) -> bool:
    """There is no default, because either answer can do harm. The end of the input counts as Ctrl-C."""
    while True:
        print(f"ciro: {plain(question)} [y/n] ", end="", file=sys.stderr, flush=True)
        if not (line := sys.stdin.readline()):
            raise KeyboardInterrupt
        if (answer := line.strip().lower()) in ("y", "yes", "n", "no"):
            return answer.startswith("y")


def plain(text: str) -> str:
    """One line without any control."""
    return re.sub("[\r\t\b]", " ", _SPECIAL.sub("", text.replace("\n", " ")))


def is_same_place(one: TextIO, other: TextIO) -> bool:
    return (one.isatty() and other.isatty()) or os.path.sameopenfile(one.fileno(), other.fileno())


@contextlib.contextmanager
def progress(what: str, total: int) -> Iterator[Callable[[int], object]]:
    """Yields a function that takes further bytes. Short work shows nothing."""
    if sys.stderr.isatty():
        with tqdm(total=total, desc=f"ciro: {what}", unit="B", unit_scale=True, delay=1, leave=False) as bar:
            yield bar.update
        return
    done, due = 0, time.monotonic() + _REPORT_SECS

    def advance(count: int) -> None:
        nonlocal done, due
        done += count
        if time.monotonic() >= due:
            due = time.monotonic() + _REPORT_SECS
            say(f"{what}: {size_text(done)} of {size_text(total)}")

    yield advance


def size_text(size: float) -> str:
    for unit in ("bytes", "kB", "MB", "GB"):
        if size < 999.5:
            return f"{size:.3g} {unit}"
        size /= 1000
    return f"{size:.3g} TB"


def duration_text(seconds: float) -> str:
    """As `--timeout` takes it, with its two largest units."""
    minutes, seconds = divmod(max(0, round(seconds)), 60)
    hours, minutes = divmod(minutes, 60)
    parts = [(hours, "h"), (minutes, "m")] if hours else [(minutes, "m"), (seconds, "s")]
    return "".join(f"{count}{unit}" for count, unit in parts if count) or "0s"


def clock_text(moment: float) -> str:
    """In local time, with the date unless that is today's."""
    local = time.localtime(moment)
    return time.strftime("%H:%M" if local[:3] == time.localtime()[:3] else "%Y-%m-%d %H:%M", local)


def counted(count: float, noun: str) -> str:
    return f"{count:g} {noun}" + "s" * (count != 1)
