"""Finds a project's manifest for pixi, which makes the run's environment on the worker. Nothing is resolved here."""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from ... import _text
from ..._errors import CiroError
from ..._own_files import name_for
from ..._packages.requirements import has_table
from .. import own_settings
from ..on_worker._ciro_run.plan import SHELL_SUFFIXES, Pixi
from . import builds

_PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
_RUN = re.compile(r"pixi +r(?:un)? [^\n;&|]*")
_CHOICE = re.compile(
    r"""pixi +r(?:un)?(?: +(?:-m|--manifest-path) +\S+| +-\S+)*? +(?:-e|--environment)[ =]+["']?([\w-]+)"""
)
_ACTIVE = "PIXI_ENVIRONMENT_NAME"


def find_manifest(directories: Sequence[Path]) -> Path | None:
    for directory in directories:
        if (directory / "pixi.toml").is_file():
            return directory / "pixi.toml"
        if (directory / "pyproject.toml").is_file() and has_table(directory / "pyproject.toml", r"tool\.pixi"):
            return directory / "pyproject.toml"
    return None


def recipe_of(
    manifest: Path, root: Path, command: Sequence[str], sources: Sequence[Path], used: Iterable[Path], platform: str
) -> Pixi:
    """It has each environment that the command, the `used` files or a task starts."""
    document = own_settings.parse(_text.read(manifest, "packages"), manifest)
    tables = document if manifest.name == "pixi.toml" else document["tool"]["pixi"]
    _check_platform(manifest, tables, _PLATFORMS.get(platform, f"linux-{platform}"))
    present = [path for path in (manifest, manifest.with_name("pixi.lock")) if path.is_file()]
    if unsent := [os.path.relpath(path) for path in present if path not in sources]:
        detail = f"{unsent[0]} is not sent, so the run would not get the versions that you have"
        raise CiroError("packages", detail, f"Add: --include {unsent[0]}")
    files = [_text.searchable(path) for path in present]
    local = [((manifest.parent / it["path"]).resolve(), bool(it.get("editable"))) for it in _from_paths(tables)]
    stamps = [builds.stamp_of(path, sources, is_editable) for path, is_editable in local]
    first = _environment_of(" ".join(command) if command[0] == "pixi" else "", tables, os.environ.get(_ACTIVE))
    scripts = [_text.searchable(path) for path in used if path.name.endswith(SHELL_SUFFIXES)]
    lines = _RUN.findall("\n".join([" ".join(command), _text.searchable(manifest), *scripts]))
    in_scripts = [_environment_of(line, tables, None) for line in lines]
    of_tasks = re.findall(r"""environment\s*=\s*["']([\w-]+)""", _text.searchable(manifest))
    return {
        "manifest": manifest.relative_to(root).as_posix(),
        "environments": [
            first,
            *sorted({*in_scripts, *of_tasks} & {"default", *tables.get("environments", {})} - {first}),
        ],
        "stamp": name_for(files, stamps),
    }


def _check_platform(manifest: Path, tables: dict[str, Any], platform: str) -> None:
    """`pixi init` lists only the platform on which it ran."""
    listed = (tables.get("workspace") or tables.get("project") or {}).get("platforms", [])
    if platform not in str(listed):
        detail = f"{manifest.name} does not list the workers' platform, {platform}"
        raise CiroError("packages", detail, f"Add it with: pixi workspace platform add {platform}")


def _from_paths(table: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """The dependencies that name a path."""
    for value in table.values():
        if isinstance(value, dict) and isinstance(value.get("path"), str):
            yield value
        elif isinstance(value, dict):
            yield from _from_paths(value)


def _environment_of(line: str, tables: dict[str, Any], active: str | None) -> str:
    """That of `pixi run -e` in this line, else the active one, else the only one with the task."""
    typed = _CHOICE.match(line)
    if named := typed[1] if typed else active:
        return named
    task = next((word for word in line.split()[2:] if not word.startswith("-")), "")
    features = {name for name, it in tables.get("feature", {}).items() if task in it.get("tasks", {})}
    with_task = []
    for name, environment in tables.get("environments", {}).items():
        listed = environment.get("features", []) if isinstance(environment, dict) else environment
        with_task += [name] if features.intersection(listed) else []
    return with_task[0] if len(with_task) == 1 and task not in tables.get("tasks", {}) else "default"
