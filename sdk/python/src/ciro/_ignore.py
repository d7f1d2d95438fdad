"""Patterns in the form of `.gitignore`. The command line has the same rules in `src/cli/uploads/ignore.rs`."""

import codecs
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

# A set such as [!a-c], an escaped byte, or any other byte.
_TOKEN = re.compile(rb"\[(?:[!^].|[^!^])[^\]]*\]|\\.|\*+|.", re.DOTALL)

# An incomplete set or escape matches nothing.
_SPECIAL = {b"?": b"[^/]", b"[": b"(?!)", b"\\": b"(?!)"}


class Pattern(NamedTuple):
    # Matches absolute paths.
    regex: re.Pattern[bytes]
    is_negated: bool
    needs_directory: bool
    # If only the last part of a path decides: the expression for that part.
    of_name: bytes | None


def parse(text: bytes, base: Path, typed_in: Path | None = None) -> list[Pattern]:
    """The patterns of a file that applies below `base`.

    With `typed_in`, a line is also taken as a path, as a shell in that directory completes it.
    """
    if text.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = text.decode("utf-16", "replace").encode()
    lines = (line.removesuffix(b"\r") for line in text.removeprefix(codecs.BOM_UTF8).split(b"\n"))
    trimmed = (re.sub(rb"(?<!\\) +$", b"", line) for line in lines)
    rules = [line for line in trimmed if line and not line.startswith(b"#")]
    if typed_in is None:
        return [_pattern(line, base) for line in rules]
    return [pattern for line in rules for pattern in _typed(line, base, typed_in)]


def _typed(line: bytes, base: Path, directory: Path) -> Iterator[Pattern]:
    if os.name == "nt":
        # There a backslash separates directories, except before a character that a pattern must escape.
        line = re.sub(rb"\\(?![][ #!])", b"/", line)
    yield _pattern(re.sub(rb"^(!?)\./", rb"\1/", line), base)
    if path := re.fullmatch(rb"(!?)(.*/)([^/]+/?)", line):
        parent = (directory / os.fsdecode(path[2])).resolve()
        if os.path.isdir(parent) and parent.is_relative_to(base):
            yield _pattern(path[1] + b"/" + path[3], parent)


def ignores(patterns: Sequence[Pattern], path: Path, is_directory: bool) -> bool | None:
    """Whether the last pattern that matches `path` leaves it out. `None` if none matches."""
    name = os.fsencode(path.as_posix())
    for pattern in reversed(patterns):
        if (is_directory or not pattern.needs_directory) and pattern.regex.fullmatch(name):
            return not pattern.is_negated
    return None


class Matcher:
    """As `ignores`, for many paths. Two expressions show that most of them match no pattern."""

    def __init__(self, patterns: list[Pattern]) -> None:
        self.patterns = patterns
        self._names = _any_of([it.of_name for it in patterns if it.of_name is not None])
        self._paths = _any_of([it.regex.pattern for it in patterns if it.of_name is None])

    def plus(self, patterns: list[Pattern]) -> "Matcher":
        return Matcher(self.patterns + patterns) if patterns else self

    def ignores(self, path: str, is_directory: bool) -> bool | None:
        """`path` is absolute, and has forward slashes."""
        name = os.fsencode(path)
        if self._names.fullmatch(name, name.rfind(b"/") + 1) or self._paths.fullmatch(name):
            return ignores(self.patterns, Path(path), is_directory)
        return None


def _any_of(expressions: list[bytes]) -> re.Pattern[bytes]:
    return re.compile(b"|".join(expressions) or b"(?!)")


def _pattern(line: bytes, base: Path) -> Pattern:
    body = line.removeprefix(b"!").removesuffix(b"/")
    parts = body.removeprefix(b"/").split(b"/") if b"/" in body else [b"**", body]
    # `a/**` matches everything in `a`, but not `a`.
    if parts[-1] == b"**":
        parts.append(b"*")
    below = [b"(?:/[^/]+)*" if part == b"**" else b"/" + _TOKEN.sub(_translate, part) for part in parts]
    regex = re.escape(os.fsencode(base.as_posix().rstrip("/"))) + b"".join(below)
    of_name = below[-1][1:] if len(parts) == 2 and parts[0] == b"**" else None
    return Pattern(re.compile(regex), line.startswith(b"!"), line.endswith(b"/"), of_name)


def _translate(match: re.Match[bytes]) -> bytes:
    token = match[0]
    if token.startswith(b"*"):
        return b"[^/]*"
    if len(token) <= 2:
        return _SPECIAL.get(token, re.escape(token[-1:]))
    is_negated = token[1] in b"!^"
    ranges = re.findall(rb".-.|.", token[1 + is_negated : -1], re.DOTALL)
    members = bytes(byte for ends in ranges for byte in range(ends[0], ends[-1] + 1))
    return (b"(?![/%b])[^/]" if is_negated else b"(?=[/%b])[^/]") % re.escape(members)
