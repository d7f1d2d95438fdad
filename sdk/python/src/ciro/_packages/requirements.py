"""Reads what a function's `packages` and `requirements`, or the files of a run, ask for.

uv reads projects and their locks. The lines of a requirements.txt pass through here, because uv refuses some that pip
takes, and because its install from a lock needs their hashes and their indexes.

Invariant: the name of a file is never asked of an index, nor is that of the project or of this package.
"""

import os
import re
import urllib.parse
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from .. import _text
from .._errors import CiroError
from .._toml import tomllib
from .._transport import log
from .._uploads import digest_of
from . import installed
from .indexes import stamp_of

_FILE = re.compile(r"[^\s@]*\.(txt|in|toml|lock|whl|cfg|ya?ml)|setup\.py|Pipfile|\.\.?|\.{0,2}/.*", re.IGNORECASE)
# A package whose name ends as a file does.
_NO_FILE = "ruamel.yaml"
_VARIABLE = re.compile(r"\$\{([A-Z0-9_]+)\}")
# pip ignores these after a requirement.
_INDEX_AFTER = re.compile(r"(?<=\S)\s+(-i|-f|--(extra-)?index-url|--find-links)(=|\s+)\S+")
_FREEZE = "Name the packages in packages=[…], or a file from `pip freeze`"
_INDEX = re.compile(r"(-i|--index-url|--extra-index-url|-f|--find-links)(?:=|\s+)(\S+)")
_OPTION = re.compile(r"(-[rcef]|--requirement|--constraint|--editable|--find-links)(?:=|\s*)(.+)")


class Locked(NamedTuple):
    """A project with a uv.lock, which may be that of its workspace."""

    directory: Path
    # Those of `uv export` that choose extras, groups and members.
    options: list[str]


class Requirements:
    def __init__(self, packages: Iterable[str | os.PathLike[str]]) -> None:
        # The lines of a requirements.txt.
        self.lines: list[str] = []
        # The files pyproject.toml that no lock covers.
        self.projects: list[Path] = []
        self.locked: list[Locked] = []
        # The packages whose lines win over a lock.
        self.unlocked: set[str] = set()
        # Bare names that the client lacks.
        self.unknown: list[str] = []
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
        return bool(self.lines or self.projects or self.locked)

    def directory(self) -> Path:
        """Where uv looks for its settings."""
        projects = [*(path.parent for path in self.projects), *(it.directory for it in self.locked)]
        return next(iter(projects), Path.cwd())

    def options(self) -> list[str]:
        """For `uv pip compile`."""
        return [*(f"--extra={name}" for name in self.extras), *["--prerelease=allow"] * self.allows_prereleases]

    def identity(self) -> object:
        """Changes with anything that is asked for."""
        return [sorted(self.lines), self.options(), [project.options for project in self.locked], self.stamp]

    def hashes(self) -> dict[str, set[str]]:
        """By the names of the packages whose lines have some."""
        found = {name_in(line): set(re.findall(r"--hash[=\s]+(\S+)", line)) for line in self.lines}
        return {name: digests for name, digests in found.items() if digests}

    def indexes(self, *options: str) -> list[str]:
        """The addresses that the lines have after one of these options."""
        found = filter(None, map(_INDEX.fullmatch, self.lines))
        return [it[2] for it in found if it[1] in options]

    def index_variables(self) -> dict[str, str]:
        """They tell uv the lines' indexes and their credentials when it installs from a lock."""
        variables = {
            "UV_DEFAULT_INDEX": "".join(self.indexes("-i", "--index-url")[-1:]),
            "UV_EXTRA_INDEX_URL": " ".join(self.indexes("--extra-index-url")),
            "UV_FIND_LINKS": ",".join(self.indexes("-f", "--find-links")),
        }
        return {name: value for name, value in variables.items() if value}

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
            self.stamp.append(_text.searchable(base / value))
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
            self._add_lock(path.parent, path.parent, extras)
        elif path.name == "pyproject.toml":
            self._add_project(path, extras)
        else:
            for number, line in _logical_lines(_text.read(path, "packages")):
                self._add_line(line, path.parent, f"{path}, line {number}")

    def _add_lock(self, directory: Path, workspace: Path, extras: str) -> None:
        project = directory / "pyproject.toml"
        self.stamp.append(_text.searchable(project) if project.is_file() else "")
        members = [] if has_table(project, "project") else ["--all-packages"]
        chosen = [f"--extra={name}" for name in re.findall(r"[\w.-]+", extras)]
        self.locked.append(Locked(directory, [*members, *chosen, *self._groups()]))
        if _lacks_dependencies(workspace / "uv.lock", project):
            self.projects.append(project)

    def _groups(self) -> list[str]:
        """A function gets no group, so that its packages stay those of earlier releases."""
        return ["--no-default-groups"]

    def _add_project(self, path: Path, extras: str) -> None:
        if not has_table(path, "project") and path.with_name("uv.lock").is_file():
            return self._add_file(path.with_name("uv.lock"))
        if not has_table(path, "project") or re.search(
            r"""(?m)^dynamic\s*=\s*\[[^]]*["']dependencies""", _text.searchable(path)
        ):
            hint = f"{_FREEZE} or `poetry export`."
            raise CiroError("packages", f"{path} does not list its dependencies under [project]", hint)
        self.projects += [] if path in self.projects else [path]
        self.extras += re.findall(r"[\w.-]+", extras)
        return None


def name_in(requirement: str) -> str:
    return installed.normalized(re.split(r"[^\w.-]", requirement)[0])


def is_plain(line: str) -> bool:
    """Whether a requirement says no more than a name and a version."""
    return bool(re.fullmatch(r"\w[\w.-]*(\[.*\])?(==[\w.+!]+)?", line))


def document_of(path: Path) -> dict[str, Any]:
    """Empty if the file is missing, or no TOML. uv says what is wrong with it."""
    try:
        return dict(tomllib.loads(_text.searchable(path)))
    except (FileNotFoundError, tomllib.TOMLDecodeError):
        return {}


def _lacks_dependencies(lock: Path, project: Path) -> bool:
    """Whether the project has got one since it was locked."""
    text = _text.searchable(lock)
    lines = document_of(project).get("project", {}).get("dependencies", [])
    return any(f'name = "{name_in(line)}"' not in text for line in lines)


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
    return not path.is_file() or bool(re.search(rf"(?m)^\s*\[{name}[].]", _text.searchable(path)))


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


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Each with the number of its first line."""
    number = 1
    for whole in re.split(r"(?<!\\)\n", re.sub(r"\r\n?", "\n", text)):
        if line := re.sub(r"(^|\s)#.*", "", whole.replace("\\\n", " ")).strip():
            yield number, line
        number += whole.count("\n") + 1
