"""The lines of `.ciroignore` and of `exclude`, as people type them. `src/cli/uploads/ciroignore.rs` does the same.

A line that matches nothing sends a file in silence. So each line also gives a pattern for each obvious correction, and
a path for which such a pattern would decide is refused.
"""

import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from . import _ignore, _text
from ._errors import CiroError
from ._ignore import Pattern, Slip

NAME = ".ciroignore"
MISNAMED = (".ciroignore.txt", "ciroignore", "ciroignore.txt", ".ciro-ignore", ".ciro_ignore")

_BLANKS = " \t\xa0\u200b\u202f\u3000\ufeff"
_QUOTES = "\"'`\u2018\u2019\u201c\u201d"
_COMMENT = re.compile(f"(?:^|[{_BLANKS}])#.*")
_BRACES = re.compile(r"(.*)\{(.*,.*)\}(.*)")
# A line feed becomes one of these if UTF-8 was appended to UTF-16.
_APPENDED = re.compile("[\u0a00-\u0aff]")


def patterns_in(directory: Path) -> list[Pattern]:
    path = directory / NAME
    for name in MISNAMED:
        if os.path.isfile(directory / name):
            raise CiroError("ignore_file", f"{directory / name} has no effect under that name", f"Rename it to {NAME}.")
    if not os.path.lexists(path):
        return []
    lines = enumerate(re.split(r"\r\n?|\n", _text_of(path)), 1)
    found = (it for number, line in lines for it in _of_line(line, f"line {number} of {path}", directory, directory))
    return [pattern._replace(file=path.as_posix()) for pattern in found]


def parse_exclude(exclude: Sequence[str], root: Path) -> list[Pattern]:
    lines = "\n".join(exclude).splitlines()
    return [it for line in lines for it in _of_line(line, "the excluded pattern", root, Path())]


def _text_of(path: Path) -> str:
    try:
        text = _text.read(path, "ignore_file")
    except OSError as error:
        raise CiroError("ignore_file", f"cannot read {path}: {error.strerror}", "Repair or remove it.") from None
    if _APPENDED.search(text) and _text.is_utf16(path.read_bytes()):
        raise CiroError("ignore_file", f"{path} mixes encodings", "Save it as UTF-8.")
    # In the form that the names of files have, also in a locale without UTF-8.
    return os.fsdecode(text.encode())


def _of_line(line: str, origin: str, base: Path, typed_in: Path) -> Iterator[Pattern]:
    """The line's own patterns come last, and so win over its corrections."""
    if not line.strip(" ") or line.startswith("#"):
        return
    corrections = _corrections(line)
    if corrections == [line.rstrip(" ")] or os.path.lexists(base / line.removeprefix("!").strip("/")):
        corrections = []
    for meant in corrections or [line]:
        for pattern in _as_typed(meant, base, typed_in):
            yield _ignore.in_any_case(pattern)._replace(slip=Slip(origin, line, corrections or [line], True))
    for meant in corrections:
        slip = Slip(origin, line, corrections, False)
        yield from (pattern._replace(slip=slip) for pattern in _as_typed(meant, base, typed_in))
    yield from _as_typed(line, base, typed_in)


def _corrections(line: str) -> list[str]:
    text = _COMMENT.sub("", line).strip(_BLANKS).removeprefix("- ")
    sign = "!" * text.startswith("!")
    text = text.removeprefix("!")
    if braces := _BRACES.fullmatch(text):
        names = [braces[1] + it.strip() + braces[3] for it in braces[2].split(",")]
    elif all(re.search("[./*]", word) for word in text.split()):
        names = re.split(r"[,;\s]", text)
    else:
        names = re.split("[,;]", text)
    trimmed = (name.strip(_BLANKS + _QUOTES) for name in names)
    return [sign + _with_slashes(name) for name in trimmed if name]


def _with_slashes(line: str) -> str:
    """On Windows a backslash separates directories, except before a character that a pattern must escape."""
    return re.sub(r"\\(?![][ #!])", "/", line)


def _as_typed(line: str, base: Path, directory: Path) -> Iterator[Pattern]:
    """The line is also taken as a path, as a shell in `directory` completes it."""
    line = re.sub(r"(?<!\\) +$", "", _with_slashes(line) if os.name == "nt" else line)
    forms = [(re.sub(r"^(!?)\./", r"\1/", line), base)]
    if path := re.fullmatch(r"(!?)(.*/)([^/]+/?)", line):
        parent = (directory / path[2]).resolve()
        if os.path.isdir(parent) and parent.is_relative_to(base):
            forms.append((f"{path[1]}/{path[3]}", parent))
    for text, below in forms:
        yield _ignore.pattern_of(os.fsencode(text), below)._replace(is_typed=True)
