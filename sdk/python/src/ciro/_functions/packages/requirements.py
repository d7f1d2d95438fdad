"""Reads what a function's `packages` and `requirements` ask for.

Invariant: the name of a file is never asked of an index, nor is that of the project or of this package.
"""

import codecs
import os
import re
import urllib.parse
from collections.abc import Iterable, Iterator
from pathlib import Path

from ..._errors import CiroError
from ..._transport import log
from ..._uploads import digest_of
from . import installed
from .indexes import Uv, UvFailed, stamp_of

_FILE = re.compile(r"[^\s@]*\.(txt|in|toml|lock|whl|cfg|ya?ml)|setup\.py|Pipfile|\.\.?|\.{0,2}/.*", re.IGNORECASE)
# A package whose name ends as a file does.
_NO_FILE = "ruamel.yaml"
_VARIABLE = re.compile(r"\$\{([A-Z0-9_]+)\}")
# pip ignores these after a requirement.
_INDEX_AFTER = re.compile(r"(?<=\S)\s+(-i|-f|--(extra-)?index-url|--find-links)(=|\s+)\S+")
_FREEZE = "Name the packages in packages=[…], or a file from `pip freeze`"
_OPTION = re.compile(r"(-[rcef]|--requirement|--constraint|--editable|--find-links)(?:=|\s*)(.+)")


class Requirements:
    def __init__(self, packages: Iterable[str | os.PathLike[str]]) -> None:
        # The lines of a requirements.txt; the files pyproject.toml and uv.lock; bare names that the client lacks.
        self.lines, self.projects, self.locks, self.unknown = list[str](), list[Path](), list[Path](), list[str]()
        # For each line that came from a file: that file and the line's number.
        self.origins: dict[str, str] = {}
        self.extras, self.allows_prereleases = list[str](), False
        # The contents of all local files.
        self.stamp: list[object] = []
        for package in packages:
            if isinstance(package, os.PathLike):
                self._add_file(Path(package))
            else:
                for _, line in _logical_lines(package):
                    self._add_line(self._pinned(line), Path(), "")

    def __bool__(self) -> bool:
        return bool(self.lines or self.projects or self.locks)

    def directory(self) -> Path:
        """Where uv looks for its settings."""
        return next((path.parent for path in [*self.projects, *self.locks]), Path.cwd())

    def options(self) -> list[str]:
        """For uv."""
        return [*(f"--extra={name}" for name in self.extras), *["--prerelease=allow"] * self.allows_prereleases]

    def locked(self, uv: Uv) -> str:
        """The versions and hashes of the lock files, as constraints."""
        return "\n".join(line for lock in self.locks for line in self._exported(uv, lock, ["--all-extras"]))

    def of_workspaces(self, uv: Uv) -> list[str]:
        """The requirements of the workspaces whose roots are no projects."""
        roots = [lock for lock in self.locks if lock.with_name("pyproject.toml") not in self.projects]
        return [line for lock in roots for line in self._exported(uv, lock, ["--all-packages", "--no-hashes"])]

    def _exported(self, uv: Uv, lock: Path, more: list[str]) -> list[str]:
        options = ["--quiet", "--frozen", "--no-emit-workspace", "--no-default-groups", "--no-header"]
        try:
            text = uv.run("export", *options, *more, "--project", lock.parent)
        except UvFailed:
            if "--all-extras" not in more:
                raise
            # Some extras exclude each other, such as cpu and cu128.
            return self._exported(uv, lock, [f"--extra={name}" for name in self.extras])
        return [line for _, line in _logical_lines(text) if re.match(r"[\w.-]+==", line)]

    def _pinned(self, line: str) -> str:
        """A bare name gets the version that the client has, because pickled arguments depend on it."""
        if _is_file(line.partition("[")[0]) or not (bare := re.fullmatch(r"(\w[\w.-]*)(\[.*\])?", line)):
            return line
        if known := installed.everything().get(installed.normalized(bare[1])):
            return f"{line}=={known.version.partition('+')[0]}"
        self.unknown.append(bare[1])
        return line

    def _add_line(self, line: str, base: Path, origin: str) -> None:
        """`base` is the directory of the file that has the line, and `origin` names both."""
        line = _as_pip_reads(line, origin or "packages")
        option, value = found.groups() if (found := _OPTION.fullmatch(line)) else ("", line)
        if local := re.fullmatch(r"([\w.-]+\s*@\s*)?file://(/[^\s#]+)\S*", value):
            value = urllib.parse.unquote(local[2])
        if option in ("-e", "--editable") and "://" in value:
            line = value
        if line == "--pre":
            self.allows_prereleases = True
        elif "://" in value or (not option and not _names_file(value.partition("[")[0], origin)):
            self.lines.append(line)
            self.origins[line] = origin
        elif option in ("-f", "--find-links"):
            self.stamp.append(stamp_of(base / value))
            self.lines.append(f"-f {(base / value).absolute().as_uri()}")
        elif option in ("-c", "--constraint"):
            self.stamp.append(text_of(base / value))
            self.lines.append(f"-c {(base / value).absolute()}")
        elif option in ("-r", "--requirement"):
            self._add_file(base / value)
        else:
            path, bracket, extras = value.partition("[")
            self._add_file(Path(path), bracket + extras)

    def _add_file(self, path: Path, extras: str = "") -> None:
        path = path.absolute() / "pyproject.toml" if path.is_dir() else path.absolute()
        if not path.is_file() or path.suffix in (".py", ".cfg", ".yml", ".yaml") or _is_foreign(path):
            if path.name in ("setup.py", "setup.cfg") or (path.name == "pyproject.toml" and _has_setup(path.parent)):
                raise CiroError("packages", f"the setup.py or setup.cfg in {path.parent} is not read", f"{_FREEZE}.")
            kinds = "Name a requirements.txt, pyproject.toml, uv.lock or wheel that exists."
            raise CiroError("packages", f"no packages can be read from {path}", kinds)
        with path.open("rb") as file:
            self.stamp.append(digest_of(file))
        if path.suffix == ".whl":
            self.lines.append(path.as_uri() + extras)
        elif path.name == "uv.lock":
            self.locks.append(path)
            if has_table(path.with_name("pyproject.toml"), "project"):
                self._add_file(path.parent, extras)
        elif path.name == "pyproject.toml":
            self._add_project(path, extras)
        else:
            for number, line in _logical_lines(text_of(path)):
                self._add_line(line, path.parent, f"{path}, line {number}")

    def _add_project(self, path: Path, extras: str) -> None:
        if not has_table(path, "project") and path.with_name("uv.lock").is_file():
            return self._add_file(path.with_name("uv.lock"))
        if not has_table(path, "project") or re.search(
            r"""(?m)^dynamic\s*=\s*\[[^]]*["']dependencies""", text_of(path)
        ):
            hint = f"{_FREEZE} or `poetry export`."
            raise CiroError("packages", f"{path} does not list its dependencies under [project]", hint)
        self.projects += [] if path in self.projects else [path]
        self.extras += re.findall(r"[\w.-]+", extras)
        return None


def _is_file(text: str) -> bool:
    if not _FILE.fullmatch(text) and not re.match(r"\.{1,2}\\|[A-Za-z]:[\\/]", text):
        return False
    may_be_name = bool(re.fullmatch(r"\w[\w.-]*", text))
    return not may_be_name or (text.lower() != _NO_FILE and installed.normalized(text) not in installed.everything())


def _names_file(text: str, origin: str) -> bool:
    """In a file of requirements, pip takes a line such as `name.toml` for a package, and `-r` names a file."""
    is_name = bool(origin and re.fullmatch(r"\w[\w.-]*\.(toml|ya?ml|cfg|lock)", text)) and not os.path.exists(text)
    return _is_file(text) and not is_name


def _has_setup(directory: Path) -> bool:
    return (directory / "setup.py").exists() or (directory / "setup.cfg").exists()


def has_table(path: Path, name: str) -> bool:
    return not path.is_file() or bool(re.search(rf"(?m)^\s*\[{name}[].]", text_of(path)))


def _as_pip_reads(line: str, origin: str) -> str:
    def value_of(variable: re.Match[str]) -> str:
        if variable[1] not in os.environ:
            raise CiroError("packages", f"{origin}: the variable {variable[1]} is not set")
        return os.environ[variable[1]]

    if not line.startswith("-") and (option := _INDEX_AFTER.search(line)):
        log.warning("%s: %s is ignored, as by pip: give it a line of its own", origin, option[1])
        line = _INDEX_AFTER.sub("", line)
    return _VARIABLE.sub(value_of, line)


def _is_foreign(path: Path) -> bool:
    return path.name == "Pipfile" or (
        path.suffix in (".lock", ".toml") and path.name not in ("uv.lock", "pyproject.toml")
    )


def text_of(path: Path) -> str:
    """PowerShell writes UTF-16."""
    content = path.read_bytes()
    return content.decode(
        "utf-16" if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig", "replace"
    )


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Each with the number of its first line."""
    number = 1
    for whole in re.split(r"(?<!\\)\n", text.replace("\r\n", "\n")):
        if line := re.sub(r"(^|\s)#.*", "", whole.replace("\\\n", " ")).strip():
            yield number, line
        number += whole.count("\n") + 1
