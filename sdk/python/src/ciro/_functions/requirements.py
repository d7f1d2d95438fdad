"""Reads what a function's `packages` and `requirements` ask for.

Invariant: the name of a file is never asked of an index, nor is that of the project or of this package.
"""

import codecs
import os
import re
import urllib.parse
from collections.abc import Iterable, Iterator
from pathlib import Path

from .._errors import CiroError
from .._uploads import digest_of
from . import installed
from .indexes import Uv, stamp_of

_FILE = re.compile(r"[^\s@]*\.(txt|in|toml|lock|whl|cfg|ya?ml)|setup\.py|Pipfile|\.\.?|\.{0,2}/.*", re.IGNORECASE)
_OPTION = re.compile(r"(-[rcef]|--requirement|--constraint|--editable|--find-links)(?:=|\s*)(.+)")


class Requirements:
    def __init__(self, packages: Iterable[str | os.PathLike[str]]) -> None:
        # The lines of a requirements.txt; the files pyproject.toml and uv.lock; bare names that the client lacks.
        self.lines, self.projects, self.locks, self.unknown = list[str](), list[Path](), list[Path](), list[str]()
        # The contents of all local files.
        self.stamp: list[object] = []
        for package in packages:
            if isinstance(package, os.PathLike):
                self._add_file(Path(package))
            else:
                for line in _logical_lines(package):
                    self._add_line(self._pinned(line), Path())

    def __bool__(self) -> bool:
        return bool(self.lines or self.projects)

    def directory(self) -> Path:
        """Where uv looks for its settings."""
        return self.projects[0].parent if self.projects else Path.cwd()

    def locked(self, uv: Uv) -> str:
        """The versions and hashes of the lock files, as constraints."""
        options = ["--frozen", "--no-emit-workspace", "--no-default-groups", "--all-extras", "--no-header"]
        texts = [uv.run("export", "--quiet", *options, "--project", lock.parent) for lock in self.locks]
        return "\n".join(line for text in texts for line in _logical_lines(text) if re.match(r"[\w.-]+==", line))

    def _pinned(self, line: str) -> str:
        """A bare name gets the version that the client has, because pickled arguments depend on it."""
        if _FILE.fullmatch(line) or not (bare := re.fullmatch(r"(\w[\w.-]*)(\[.*\])?", line)):
            return line
        if known := installed.everything().get(installed.normalized(bare[1])):
            return f"{line}=={known.version.partition('+')[0]}"
        self.unknown.append(bare[1])
        return line

    def _add_line(self, line: str, base: Path) -> None:
        """`base` is the directory of the file that has the line."""
        option, value = found.groups() if (found := _OPTION.fullmatch(line)) else ("", line)
        if local := re.fullmatch(r"([\w.-]+\s*@\s*)?file://(/[^\s#]+)\S*", value):
            value = urllib.parse.unquote(local[2])
        if "://" in value or (not option and not _FILE.fullmatch(value.partition("[")[0])):
            self.lines.append(line)
        elif option in ("-f", "--find-links"):
            self.stamp.append(stamp_of(base / value))
            self.lines.append(f"-f {(base / value).absolute().as_uri()}")
        elif option in ("-c", "--constraint"):
            self.stamp.append(_text_of(base / value))
            self.lines.append(f"-c {(base / value).absolute()}")
        elif option in ("-r", "--requirement"):
            self._add_file(base / value)
        else:
            path, bracket, extras = value.partition("[")
            self._add_file(Path(path), bracket + extras)

    def _add_file(self, path: Path, extras: str = "") -> None:
        path = path.absolute() / "pyproject.toml" if path.is_dir() else path.absolute()
        if not path.is_file() or path.suffix in (".py", ".cfg", ".yml", ".yaml") or _is_foreign(path):
            kinds = "Name a requirements.txt, pyproject.toml, uv.lock or wheel that exists."
            raise CiroError("packages", f"no packages can be read from {path}", kinds)
        with path.open("rb") as file:
            self.stamp.append(digest_of(file))
        if path.suffix == ".whl":
            self.lines.append(path.as_uri() + extras)
        elif path.name == "uv.lock":
            self.locks.append(path)
            self._add_file(path.parent)
        elif path.name == "pyproject.toml":
            self.projects.append(path)
        else:
            for line in _logical_lines(_text_of(path)):
                self._add_line(line, path.parent)


def _is_foreign(path: Path) -> bool:
    return path.name == "Pipfile" or (
        path.suffix in (".lock", ".toml") and path.name not in ("uv.lock", "pyproject.toml")
    )


def _text_of(path: Path) -> str:
    """PowerShell writes UTF-16."""
    content = path.read_bytes()
    return content.decode(
        "utf-16" if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig", "replace"
    )


def _logical_lines(text: str) -> Iterator[str]:
    lines = re.sub(r"\\\r?\n", " ", text).splitlines()
    return filter(None, (re.sub(r"(^|\s)#.*", "", line).strip() for line in lines))
