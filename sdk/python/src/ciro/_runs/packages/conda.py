"""Writes the `environment.yml` from which micromamba makes a run's environment. Nothing is resolved here.

If the active environment is the project's, conda's packages get its versions, and pip's follow by a lock. Otherwise
the project's file counts as it is.
"""

import ast
import collections
import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from ... import _credentials, _text
from ..._errors import CiroError
from ..._own_files import name_for
from ..._packages import cache, installed
from ..on_worker._ciro_run.plan import Conda
from . import builds, reach
from .home import Home
from .installation import Installation

NAMES = ("environment.yml", "environment.yaml")
_FORMAT = 1
# An environment with nothing else only provides Python.
_BARE = {"python", "pip", "setuptools", "wheel", "uv", "certifi", "ca-certificates", "openssl"}
_SPEC = re.compile(r"(?:.*::)?([\w.+-]+)\s*(.*)", re.DOTALL)
_METADATA = re.compile(r"site-packages/([^/-]+)-([^/-]+?)(?:-py[\d.]+)?\.(?:dist|egg)-info")
_REQUEST = re.compile(r"(?m)^# (install|create|update|remove|uninstall) specs: (\[.*\])")
_LOCAL = re.compile(r"(-e|--editable|-r|--requirement|-c|--constraint)?[\s=]*(?:[\w.-]+\s*@\s*)?(?:file:)?([^[#;]+).*")


class File(NamedTuple):
    path: Path
    channels: list[str]
    # Those of conda by their packages' names, and the lines for pip.
    specs: dict[str, str]
    of_pip: list[str]
    variables: dict[str, str]


class Record(NamedTuple):
    """A package that conda has installed."""

    version: str
    channel: str
    # The versions of its distributions of Python.
    distributions: dict[str, str]


class Active(NamedTuple):
    """The active environment, as the worker repeats it."""

    recipe: Conda
    # The distributions of Python that come with it.
    provided: set[str]
    # The project's file, if the environment was made from it.
    file: File | None


def read(path: Path) -> File:
    try:
        document = yaml.load(_text.read(path, "packages"), yaml.BaseLoader) or {}
        items = document.get("dependencies") or []
        specs = {_name_in(it): it for it in items if isinstance(it, str)}
        of_pip = [line.strip() for it in items if isinstance(it, dict) for line in it["pip"]]
        file = File(path, [*(document.get("channels") or [])], specs, of_pip, {**(document.get("variables") or {})})
    except (OSError, yaml.YAMLError) as error:
        raise CiroError("packages", f"{path} cannot be read: {error}") from None
    except (AttributeError, KeyError, TypeError):
        raise CiroError("packages", f"{path} is no file of conda", "`conda env export` shows the form.") from None
    if not isinstance(items, list) or not (specs or of_pip):
        raise CiroError("packages", f"{path} has no list of dependencies", "`conda env export` shows the form.")
    return file


def installs(path: Path, other: Path) -> bool:
    """Whether the lines for pip in the first file name the second one, or its project."""
    try:
        local = _local_paths(read(path).of_pip, path.parent, path.parent, set())
    except CiroError:
        return False
    return any(it == other.resolve() or it / "pyproject.toml" == other.resolve() for it, _ in local)


def as_it_is(file: File, root: Path, sources: Sequence[Path]) -> tuple[Conda, list[Path]]:
    """Also returns the directories of the project that its lines for pip install."""
    local = _local_paths(file.of_pip, file.path.parent, file.path.parent, set())
    if outside := [path for path, _ in local if not path.is_relative_to(root.resolve())]:
        hint = "Activate the environment and leave out -r, so that this package goes from here."
        raise CiroError("packages", f"{file.path.name} installs {outside[0]}, which is outside the project", hint)
    stamps = [builds.stamp_of(path, sources, is_editable) for path, is_editable in local]
    dependencies = [*file.specs.values(), *([{"pip": file.of_pip}] if file.of_pip else [])]
    directory = file.path.parent if file.path.is_relative_to(root) else root
    recipe = _recipe(file.channels, dependencies, file.variables)
    recipe["directory"] = directory.relative_to(root).as_posix()
    recipe["stamp"] = name_for(stamps) if stamps else ""
    return recipe, [path for path, _ in local if path.is_dir()]


def is_followed(file: File, home: Home) -> bool:
    """Whether the active environment has all packages of the file, and its version of Python."""
    if not home.is_conda_environment():
        return False
    records = _records(home)
    pins = (re.fullmatch(r"=?=?\s*([\d.]+?)(\.?\*|[= ].*)?", _limit_in(spec)) for spec in file.specs.values())
    for name, pin in zip(file.specs, pins, strict=True):
        if name not in records or (pin and not f"{records[name].version}.0.".startswith(f"{pin[1]}.")):
            return False
    return True


def of_active(home: Home, file: File | None, here: Installation, used: set[str]) -> Active | None:
    """None if conda only provides Python, or if a worker could not reach a channel. `used` are distributions."""
    records = _records(home)
    owners = {
        distribution: name
        for name, record in records.items()
        for distribution, version in record.distributions.items()
        if distribution in here.packages and here.packages[distribution].version == version
    }
    names = {*_asked_for(home), *(file.specs if file else ()), *(owners[it] for it in used & owners.keys())}
    names &= records.keys()
    channels = collections.Counter(record.channel for record in records.values())
    if names <= _BARE or not all(reach.is_open_address(it) and "/t/" not in it for it in channels):
        return None
    specs = {name: f"{name}=={records[name].version}" for name in sorted(names - _BARE)}
    # A file may also choose a build, such as that for CUDA.
    specs.update((name, it) for name, it in (file.specs if file else {}).items() if not _is_open(it))
    if "python" in records:
        specs.setdefault("python", f"python={home.minor_version()}")
    specs.update((name, name) for name in _BARE & records.keys() - specs.keys())
    # A special channel has fewer packages than a general one, and goes before it.
    in_use = [channel for channel, _ in reversed(channels.most_common())]
    recipe = _recipe((file and file.channels) or in_use, sorted(specs.values()), file.variables if file else {})
    return Active(recipe, set(owners), file)


def _recipe(channels: list[str], dependencies: list[Any], variables: dict[str, str]) -> Conda:
    text = yaml.safe_dump({"channels": channels or ["conda-forge"], "dependencies": dependencies})
    if _credentials.are_in(f"{text}{json.dumps(variables)}".encode()) or any("/t/" in it for it in channels):
        detail = "the worker would get a key, a token or a password with the file of conda"
        hint = "Activate the environment, so that pip's private packages go from here. Pass a variable with --secret."
        raise CiroError("credentials", detail, hint)
    return {"file": text, "directory": ".", "variables": variables, "stamp": ""}


def _name_in(spec: str) -> str:
    return found[1].lower() if (found := _SPEC.fullmatch(spec)) else spec


def _limit_in(spec: str) -> str:
    return found[2] if (found := _SPEC.fullmatch(spec)) else ""


def _is_open(spec: str) -> bool:
    """Whether it leaves the version to the solver, and names no channel."""
    return "::" not in spec and _limit_in(spec)[:1] in ("", ">", "<")


def _local_paths(lines: list[str], base: Path, directory: Path, seen: set[Path]) -> list[tuple[Path, bool]]:
    """The files and directories that lines for pip name, each with whether it is editable.

    A package's path begins at `base`, and that of a further file in the `directory` of the one that names it.
    """
    found = []
    for option, text in (it.groups() for it in map(_LOCAL.fullmatch, lines) if it):
        is_editable = option in ("-e", "--editable")
        is_list = bool(option) and not is_editable
        path = ((directory if is_list else base) / text.strip()).resolve()
        if (option or re.search("[./]", text)) and path.exists() and path not in seen:
            seen.add(path)
            found.append((path, is_editable))
            if is_list and path.is_file():
                found += _local_paths(
                    [it.strip() for it in _text.searchable(path).splitlines()], base, path.parent, seen
                )
    return found


def _asked_for(home: Home) -> set[str]:
    """conda, mamba and micromamba all note each request in this file."""
    history = Path(home.prefix, "conda-meta/history")
    names: set[str] = set()
    for action, listed in _REQUEST.findall(_text.searchable(history) if history.is_file() else ""):
        requested = set(map(_name_in, ast.literal_eval(listed)))
        names = names - requested if action in ("remove", "uninstall") else names | requested
    return names


def _records(home: Home) -> dict[str, Record]:
    files = sorted(Path(home.prefix, "conda-meta").glob("*.json"))
    name = name_for("conda", _FORMAT, [(str(path), path.stat().st_mtime_ns) for path in files])
    if (known := cache.load(name)) is None:
        known = dict(map(_record_in, files))
        cache.store(name, known)
    return {package: Record(*it) for package, it in known.items()}


def _record_in(path: Path) -> tuple[str, Record]:
    record = json.loads(path.read_bytes())
    found = filter(None, map(_METADATA.search, record.get("files", [])))
    distributions = {installed.normalized(it[1]): it[2] for it in found}
    channel = (record.get("url") or "").rsplit("/", 2)[0]
    return record["name"], Record(record["version"], channel, distributions)
