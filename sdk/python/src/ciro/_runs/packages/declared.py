"""What a project declares: its file of requirements, and its own package. No code of the project runs."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from ..._errors import CiroError
from ..._functions.packages import installed
from ..._functions.packages.requirements import Requirements, has_table, text_of
from .. import own_settings
from .installation import Installation

_UNREAD = ("setup.py", "setup.cfg", "environment.yml", "environment.yaml", "poetry.lock", "Pipfile", "pixi.toml")


class Own(NamedTuple):
    """A package of the project itself."""

    version: str
    # The text of its entry_points.txt.
    entry_points: str


class FileRequirements(Requirements):
    """A relative path in a file starts at `base`."""

    def __init__(self, files: Sequence[Path], base: Path) -> None:
        super().__init__([])
        self._base = base
        try:
            for file in files:
                name, bracket, extras = file.name.partition("[")
                super()._add_file(file.with_name(name), bracket + extras)
        except CiroError as error:
            hint = "Name a requirements.txt, pyproject.toml or uv.lock with -r FILE. `pip freeze` writes such a file."
            raise CiroError(error.code, error.detail, error.hint and hint) from None

    def directory(self) -> Path:
        return super().directory() if self.projects or self.locks else self._base

    def _add_file(self, path: Path, extras: str = "") -> None:
        """A directory with only a setup.py is left to the installation, which knows what that has declared."""
        path = self._base / path
        if not path.is_dir() or _lists_dependencies(path / "pyproject.toml") or not _declares_package(path):
            super()._add_file(path, extras)


def directories(root: Path, cwd: Path) -> list[Path]:
    """From the command's directory up to the root."""
    return [it for it in [cwd, *cwd.parents] if it.is_relative_to(root)]


def find_file(root: Path, cwd: Path) -> Path | None:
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
    relative = [it.resolve().relative_to(root.resolve()).as_posix() for it in paths if _has_files(root, it, files)]
    return own, list(dict.fromkeys(relative))


def _has_files(root: Path, directory: Path, files: set[str]) -> bool:
    """A virtual environment in the project may have the source of a package too, but is not sent."""
    if not directory.resolve().is_relative_to(root.resolve()):
        return False
    relative = directory.resolve().relative_to(root.resolve()).as_posix()
    return relative == "." or any(file.startswith(f"{relative}/") for file in files)


def _lists_dependencies(path: Path) -> bool:
    table = re.search(r"(?ms)^\s*\[project\](.*?)(?=^\[|\Z)", text_of(path)) if path.is_file() else None
    return bool(table and re.search(r"(?m)^\s*dependencies\s*=", table[1]))


def _declares_package(directory: Path) -> bool:
    tables = {"pyproject.toml": ("project", "build-system", r"tool\.poetry"), "setup.cfg": ("metadata",)}
    return (directory / "setup.py").is_file() or any(
        (directory / file).is_file() and has_table(directory / file, name) for file in tables for name in tables[file]
    )


def _in_pyproject(path: Path) -> dict[str, Own]:
    """For a dynamic version, only an installation gives the metadata."""
    try:
        project = own_settings.parse(text_of(path), path).get("project", {})
    except (FileNotFoundError, CiroError):
        return {}
    if "name" not in project or "version" not in project:
        return {}
    groups = {"console_scripts": project.get("scripts", {}), **project.get("entry-points", {})}
    lines = []
    for group, points in groups.items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in points.items())]
    return {installed.normalized(project["name"]): Own(project["version"], "\n".join(lines) + "\n")}
