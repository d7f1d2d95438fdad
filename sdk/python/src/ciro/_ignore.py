"""Patterns in the form of `.gitignore`. The command line has the same rules in `src/cli/uploads/ignore.rs`."""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from . import _text
from ._errors import CiroError

# A set such as [!a-c], an escaped byte, or any other byte.
_TOKEN = re.compile(rb"\[(?:[!^]?\[:\w+:\]|[!^].|[^!^])(?:\[:\w+:\]|[^\]])*\]|\\.|\*+|.", re.DOTALL)

# An incomplete set or escape matches nothing.
_SPECIAL = {b"?": b"[^/]", b"[": b"(?!)", b"\\": b"(?!)"}
_CLASSES = {
    b"[:alnum:]": b"0-9A-Za-z",
    b"[:alpha:]": b"A-Za-z",
    b"[:blank:]": b"\t-\t - ",
    b"[:cntrl:]": b"\0-\x1f\x7f-\x7f",
    b"[:digit:]": b"0-9",
    b"[:graph:]": b"!-~",
    b"[:lower:]": b"a-z",
    b"[:print:]": b" -~",
    b"[:punct:]": b"!-/:-@[-`{-~",
    b"[:space:]": b"\t-\r - ",
    b"[:upper:]": b"A-Z",
    b"[:xdigit:]": b"0-9A-Fa-f",
}


class Slip(NamedTuple):
    """What is wrong with a typed line."""

    origin: str
    line: str
    corrections: list[str]
    # Then it counts only for a path that no real pattern matches.
    is_of_case: bool

    def refusal(self, path: Path) -> CiroError:
        lines = [_spelled_as_in(line, path.as_posix()) for line in self.corrections]
        hint = f"Write {' and '.join(lines)}" + ", each by itself." * (len(lines) > 1)
        if self.is_of_case:
            other = escaped(path.name) if lines[0].startswith("!") else f"!{escaped(path.name)}"
            hint = f"Add {' and '.join(lines)} in that spelling. If it was not meant, add {other}"
        return CiroError("ignore_line", f"{self.origin}, {self.line!r}, narrowly misses {path}", hint)


class Pattern(NamedTuple):
    # Matches absolute paths.
    expression: bytes
    is_negated: bool
    needs_directory: bool
    # If only the last part of a path decides: the expression for that part.
    of_name: bytes | None
    # Unlike `*.py`, it spells out a file or a directory.
    is_specific: bool
    # The user has written it for ciro.
    is_typed: bool = False
    # Set if the user has not written it, but has probably meant it.
    slip: Slip | None = None
    # The path of the `.ciroignore` that has it.
    file: str = ""

    def sends_by_name(self) -> bool:
        return self.is_negated and self.is_specific


def parse(text: bytes, base: Path) -> list[Pattern]:
    """The patterns of a file that applies below `base`."""
    trimmed = (re.sub(rb"(?<!\\) +$", b"", line) for line in _text.as_utf8(text).splitlines())
    return [pattern_of(line, base) for line in trimmed if line and not line.startswith(b"#")]


def escaped(name: str) -> str:
    """The pattern that matches only this name."""
    return re.sub(r"[][\\ #!]", r"\\\g<0>", name).replace("*", "[*]").replace("?", "[?]")


def in_any_case(pattern: Pattern) -> Pattern:
    of_name = pattern.of_name and b"(?i:%b)" % pattern.of_name
    return pattern._replace(expression=b"(?i:%b)" % pattern.expression, of_name=of_name)


def _spelled_as_in(line: str, path: str) -> str:
    def spelled(part: re.Match[str]) -> str:
        return str([part[0], *re.findall(re.escape(part[0]), path, re.IGNORECASE)][-1])

    return re.sub(r"[^*?/!]+", spelled, line)


def leave_out(patterns: list[Pattern], file: Path) -> bool:
    """Whether they leave out the file, or a directory above it."""
    matcher = Matcher(patterns)
    return any(matcher.ignores(it.as_posix(), it != file) for it in [*reversed(file.parents), file])


class Matcher:
    """Two expressions show that most paths match no pattern. Paths are absolute, and have forward slashes."""

    def __init__(self, patterns: list[Pattern], last: Sequence[Pattern] = ()) -> None:
        """`last` win over `patterns`, also after `plus`."""
        self._first, self._last, self._patterns = patterns, last, [*patterns, *last]
        self._names = _any_of([it.of_name for it in self._patterns if it.of_name is not None])
        self._paths = _any_of([it.expression for it in self._patterns if it.of_name is None])
        self._compiled: dict[bytes, re.Pattern[bytes]] = {}

    def plus(self, patterns: list[Pattern]) -> "Matcher":
        return Matcher(self._first + patterns, self._last) if patterns else self

    def ignores(self, path: str, is_directory: bool) -> bool | None:
        """None if no pattern matches."""
        pattern = self.deciding(path, is_directory)
        return None if pattern is None else not pattern.is_negated

    def deciding(self, path: str, is_directory: bool) -> Pattern | None:
        """The last pattern that matches. It refuses a path for which a corrected line would decide otherwise."""
        name = os.fsencode(path)
        if not (self._names.fullmatch(name, name.rfind(b"/") + 1) or self._paths.fullmatch(name)):
            return None
        slips: list[tuple[Slip, bool]] = []
        found = None
        for pattern in reversed(self._patterns):
            if (is_directory or not pattern.needs_directory) and self._matches(pattern, name):
                if not pattern.slip:
                    found = pattern
                    break
                slips.append((pattern.slip, pattern.is_negated))
        for slip, is_negated in sorted(slips, key=lambda it: it[0].is_of_case):
            if not found or (not slip.is_of_case and is_negated != found.is_negated):
                raise slip.refusal(Path(path))
        return found

    def _matches(self, pattern: Pattern, path: bytes) -> bool:
        if pattern.of_name is not None and not self._regex(pattern.of_name).fullmatch(path, path.rfind(b"/") + 1):
            return False
        return bool(self._regex(pattern.expression).fullmatch(path))

    def _regex(self, expression: bytes) -> re.Pattern[bytes]:
        """The cache of `re` is too small for some files."""
        if expression not in self._compiled:
            self._compiled[expression] = re.compile(expression)
        return self._compiled[expression]


def _any_of(expressions: list[bytes]) -> re.Pattern[bytes]:
    return re.compile(b"|".join(expressions) or b"(?!)")


def pattern_of(line: bytes, base: Path) -> Pattern:
    body = line.removeprefix(b"!").removesuffix(b"/")
    parts = body.removeprefix(b"/").split(b"/") if b"/" in body else [b"**", body]
    # `a/**` matches everything in `a`, but not `a`.
    if parts[-1] == b"**":
        parts.append(b"*")
    below = [b"(?:/[^/]+)*" if part == b"**" else b"/" + _TOKEN.sub(_translate, part) for part in parts]
    expression = re.escape(os.fsencode(base.as_posix().rstrip("/"))) + b"".join(below)
    of_name = below[-1][1:] if len(parts) == 2 and parts[0] == b"**" else None
    is_specific = any(b"*" not in part for part in parts)
    return Pattern(expression, line.startswith(b"!"), line.endswith(b"/"), of_name, is_specific)


def _translate(match: re.Match[bytes]) -> bytes:
    token = match[0]
    if token.startswith(b"*"):
        return b"[^/]*"
    if len(token) <= 2:
        return _SPECIAL.get(token, re.escape(token[-1:]))
    is_negated = token[1] in b"!^"
    listed = re.sub(rb"\[:\w+:\]", lambda name: _CLASSES.get(name[0], name[0]), token[1 + is_negated : -1])
    ranges = re.findall(rb".-.|.", listed, re.DOTALL)
    members = bytes(byte for ends in ranges for byte in range(ends[0], ends[-1] + 1))
    return (b"(?![/%b])[^/]" if is_negated else b"(?=[/%b])[^/]") % re.escape(members)
