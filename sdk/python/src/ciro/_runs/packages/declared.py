"""What a project declares: its file of requirements, and its own package. No code of the project runs."""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from ... import _text
from ..._errors import CiroError
from ..._own_files import name_for
from ..._packages import installed
from ..._packages.requirements import Requirements, document_of, has_table, name_in
from ..uv_run import UvRun
from .installation import Installation

_UNREAD = ("setup.py", "setup.cfg", "environment.yml", "environment.yaml", "poetry.lock", "Pipfile", "pixi.toml")
_SCRIPT_MARK = "# /// script"


class Own(NamedTuple):
    """A package of the project itself."""

    version: str
    # The text of its entry_points.txt.
    entry_points: str


class FileRequirements(Requirements):
    """A relative path in a file starts at `base`."""

    def __init__(self, base: Path, root: Path, here: Installation, uv: UvRun | None) -> None:
        super().__init__([])
        self._base = base
        self._root = root
        self._names_by_source = {Path(it.source): name for name, it in here.packages.items() if it.source}
        self._uv = uv or UvRun([], [], "", False)
        # At home, `uv run` would first bring the lock up to date.
        self.needs_current_lock = uv is not None and not uv.is_frozen
        self.unlocked = {name_in(line) for line in self._uv.added if re.search("[=<>@]", line)}
        # The packages in the project that the files install.
        self.directories: list[Path] = []

    def add(self, files: Sequence[Path], lines: Sequence[str]) -> None:
        try:
            for file in files:
                name, bracket, extras = file.name.partition("[")
                self._add_file(file.with_name(name), bracket + extras)
            for line in [*lines, *self._uv.added]:
                self._add_line(line, self._base, "the packages for pip")
        except CiroError as error:
            hint = "Name a requirements.txt, pyproject.toml or uv.lock with -r FILE. `pip freeze` writes such a file."
            raise CiroError(error.code, error.detail, error.hint and hint) from None

    def directory(self) -> Path:
        return super().directory() if self.projects or self.locked else self._base

    def options(self) -> list[str]:
        """Without a lock, uv knows only these of the options of `uv run`."""
        chosen = (it for it in self._uv.choices if it.startswith(("--extra=", "--all-extras", "--group=")))
        return [*super().options(), *(chosen if self.projects or not self.locked else [])]

    def _groups(self) -> list[str]:
        return self._uv.choices

    def _add_file(self, path: Path, extras: str = "") -> None:
        path = Path(os.path.normpath(self._base / path))
        if path.is_dir() and _declares_package(path):
            self._add_package(path, extras)
        elif _is_script_with_list(path):
            self.stamp.append(_text.searchable(path).partition(_SCRIPT_MARK)[2].partition("# ///")[0])
            self.projects.append(path)
        else:
            super()._add_file(path, extras)

    def _add_package(self, directory: Path, extras: str) -> None:
        """The dependencies of a setup.py are left to the installation, which knows what that has declared."""
        if directory.is_relative_to(self._root):
            self.directories.append(directory)
        elif directory in self._names_by_source:
            self.lines.append(self._names_by_source[directory])
        else:
            return self.lines.append(directory.as_uri() + extras)
        if _lists_dependencies(directory / "pyproject.toml"):
            super()._add_file(directory, extras)
        return None

    def _add_project(self, path: Path, extras: str) -> None:
        """A member of a workspace has its versions from the lock above it."""
        above = (it for it in directories(self._root, path.parent)[1:] if (it / "uv.lock").is_file())
        workspace = next(above, None)
        lock = _text.searchable(workspace / "uv.lock") if workspace else ""
        member = path.parent.relative_to(workspace).as_posix() if workspace else ""
        if (
            not workspace
            or "[manifest]" not in lock
            or not re.search(rf'(editable|virtual) = "{re.escape(member)}"', lock)
        ):
            return super()._add_project(path, extras)
        self.stamp.append(name_for(lock))
        return self._add_lock(path.parent, workspace, extras)


def directories(root: Path, cwd: Path) -> list[Path]:
    """From the command's directory up to the root."""
    return [it for it in [cwd, *cwd.parents] if it.is_relative_to(root)]


def find_file(root: Path, cwd: Path, command_of_uv: Sequence[str] | None = None) -> Path | None:
    """`uv run` takes the list in a script's first comment before the project's."""
    script = cwd / command_of_uv[1] if command_of_uv and command_of_uv[0] == "python" and command_of_uv[1:] else None
    if script and _is_script_with_list(script):
        return script
    for directory in directories(root, cwd):
        if (directory / "uv.lock").is_file() and (directory / "pyproject.toml").is_file():
            return directory / "uv.lock"
        if _lists_dependencies(directory / "pyproject.toml"):
            return directory / "pyproject.toml"
        if (directory / "requirements.txt").is_file():
            return directory / "requirements.txt"
    return None


def why_no_file(root: Path, cwd: Path) -> str:
    unread = [name for it in directories(root, cwd) for name in _UNREAD if (it / name).is_file()]
    return f"{unread[0]} is not read" if unread else "the project has no file of requirements"


def own_packages(root: Path, cwd: Path, files: set[str], here: Installation) -> tuple[dict[str, Own], list[str]]:
    """The project's packages by their names, and the directories that belong on the path, relative to the root."""
    own, paths = dict[str, Own](), list[Path]()
    for directory in filter(_declares_package, directories(root, cwd)):
        paths += [directory, directory / "src"]
        own.update(_in_pyproject(directory / "pyproject.toml"))
    for name, package in here.packages.items():
        if package.source and _has_files(root, Path(package.source), files):
            paths += map(Path, package.paths or [package.source, f"{package.source}/src"])
            own.setdefault(name, Own(package.version, package.entry_points))
    # PYTHONPATH or a .pth file names these. The first is the directory of the program that was asked.
    added = (Path(it).absolute() for it in here.home.path[1:])
    paths[:0] = [it for it in added if not installed.is_installed_path(it)]
    relative = [it.resolve().relative_to(root.resolve()).as_posix() for it in paths if _has_files(root, it, files)]
    return own, list(dict.fromkeys(relative))


def installed_directories(root: Path, wanted: FileRequirements, of_lock: list[Path], here: Installation) -> list[Path]:
    """The packages in the project that its files install, or that are installed here."""
    by_uv = [it.directory for it in wanted.locked if has_table(it.directory / "pyproject.toml", "build-system")]
    sources = [Path(it.source) for it in here.packages.values() if it.source]
    found = dict.fromkeys([*wanted.directories, *of_lock, *by_uv, *sources])
    return [it for it in found if it.is_relative_to(root) and not it.is_relative_to(here.home.prefix) and it.is_dir()]


def with_packages_in(
    directories: list[Path], own: dict[str, Own], here: Installation, built: list[Path]
) -> dict[str, Own]:
    """The packages in `built` bring their own metadata."""
    found = {it: _in_pyproject(it / "pyproject.toml") for it in directories}
    left_out = {name for it in built for name in found[it]}
    left_out |= {name for name, it in here.packages.items() if Path(it.source) in built}
    every = {name: it for packages in found.values() for name, it in packages.items()} | own
    return {name: it for name, it in every.items() if name not in left_out}


def _is_script_with_list(path: Path) -> bool:
    return path.suffix == ".py" and path.is_file() and f"\n{_SCRIPT_MARK}\n" in f"\n{_text.searchable(path)}"


def _has_files(root: Path, directory: Path, files: set[str]) -> bool:
    """A virtual environment in the project may have the source of a package too, but is not sent."""
    if not directory.resolve().is_relative_to(root.resolve()):
        return False
    relative = directory.resolve().relative_to(root.resolve()).as_posix()
    return relative == "." or any(file.startswith(f"{relative}/") for file in files)


def _lists_dependencies(path: Path) -> bool:
    table = re.search(r"(?ms)^\s*\[project\](.*?)(?=^\[|\Z)", _text.searchable(path)) if path.is_file() else None
    return bool(table and re.search(r"(?m)^\s*dependencies\s*=", table[1]))


def _declares_package(directory: Path) -> bool:
    tables = {"pyproject.toml": ("project", "build-system", r"tool\.poetry"), "setup.cfg": ("metadata",)}
    return (directory / "setup.py").is_file() or any(
        (directory / file).is_file() and has_table(directory / file, name) for file in tables for name in tables[file]
    )


def _in_pyproject(path: Path) -> dict[str, Own]:
    """For a dynamic version, only an installation gives the metadata."""
    project = document_of(path).get("project", {})
    if "name" not in project or "version" not in project:
        return {}
    groups = {"console_scripts": project.get("scripts", {}), **project.get("entry-points", {})}
    lines = []
    for group, points in groups.items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in points.items())]
    return {installed.normalized(project["name"]): Own(project["version"], "\n".join(lines) + "\n")}
