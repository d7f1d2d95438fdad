"""The Python and the distributions that are installed on the client."""

import functools
import importlib.metadata
import json
import os
import re
import sys
import urllib.parse
import urllib.request
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
FULL_PYTHON_VERSION = f"{PYTHON_VERSION}.{sys.version_info.micro}"
# These extras have the tools of a package's authors, or repeat the others.
_NOT_FOR_USERS = "test|dev|doc|bench|example|lint|build|maint|typ|all$"


class Installed(NamedTuple):
    version: str
    # It did not come from an index, so an index's package of that name may be a stranger's.
    is_direct: bool
    # Where an editable one has its source.
    directory: Path | None
    distribution: importlib.metadata.Distribution


def normalized(name: str) -> str:
    return re.sub("[-_.]+", "-", name).lower()


def is_from_index(package: Installed) -> bool:
    """A package of conda names the directory in which it was built, but is a release like those of an index."""
    return not package.is_direct or (package.distribution.read_text("INSTALLER") or "").strip() == "conda"


def origin_of(distribution: importlib.metadata.Distribution) -> Any:
    """Empty for a package from an index."""
    return json.loads(distribution.read_text("direct_url.json") or "{}")


def path_of(url: str) -> str:
    return urllib.request.url2pathname(urllib.parse.urlparse(url).path)


def is_installed_path(path: Path) -> bool:
    return bool({"site-packages", "dist-packages"} & set(path.parts))


def checkout_of(package: Installed) -> dict[str, str]:
    """As the table `vcs` of a lock has it. Empty unless the package was installed from git."""
    origin = origin_of(package.distribution) if package.is_direct else {}
    about = origin.get("vcs_info", {})
    if about.get("vcs") != "git":
        return {}
    revision = {"requested-revision": about["requested_revision"]} if "requested_revision" in about else {}
    return {"type": "git", "url": origin["url"], "commit-id": about["commit_id"], **revision}


def everything(directories: Sequence[str] | None = None) -> dict[str, Installed]:
    """By their normalized names, by default on `sys.path`. They are read again when a directory has changed."""
    paths = (path for path in (sys.path if directories is None else directories) if os.path.isdir(path or "."))
    return _read(tuple((path, os.stat(path or ".").st_mtime_ns) for path in paths))


@functools.lru_cache(2)
def _read(stamps: tuple[tuple[str, int], ...]) -> dict[str, Installed]:
    found: dict[str, Installed] = {}
    for distribution in importlib.metadata.distributions(path=[path for path, _ in stamps]):
        head = distribution.read_text("METADATA") or distribution.read_text("PKG-INFO") or ""
        name, version = (re.search(rf"^{field}: (\S+)", head, re.MULTILINE) for field in ("Name", "Version"))
        origin = origin_of(distribution)
        is_editable = origin.get("dir_info", {}).get("editable")
        source = Path(path_of(origin["url"])) if is_editable else None
        # A build may have left metadata beside the source, which does not say where that is.
        if name and version and (source or normalized(name[1]) not in found):
            found[normalized(name[1])] = Installed(version[1], bool(origin), source, distribution)
    return found


def write_metadata(sent_files: list[Path], to: Path) -> None:
    """Writes the version and the entry points of the editable projects that these files belong to."""
    for name, project in everything().items():
        source = project.directory
        if source and any(path.resolve().is_relative_to(source.resolve()) for path in sent_files):
            directory = to / f"{name.replace('-', '_')}-{project.version}.dist-info"
            directory.mkdir()
            # The whole file may have the credentials of a dependency's URL.
            (directory / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {project.version}\n")
            (directory / "entry_points.txt").write_text(
                project.distribution.read_text("entry_points.txt") or "", "utf-8"
            )


def providers(modules: Iterable[str]) -> dict[str, str]:
    """The name of the distribution of each top-level module that has one from an index."""
    tops = {module.partition(".")[0] for module in modules} - {"", "ciro", "cloudpickle"} - sys.stdlib_module_names
    if not tops:
        return {}
    known = everything()
    by_module = _by_module(tuple(known))
    names = {top: by_module[top][0] for top in tops if len(by_module.get(top, [])) == 1}
    return {top: name for top, name in names.items() if name in known and not known[name].is_direct}


def imported_extras(names: set[str]) -> set[str]:
    """The optional dependencies of these distributions that this process has imported."""
    optional = set[str]().union(*(_extras_of(it.distribution) for name, it in everything().items() if name in names))
    return optional and optional & set(providers(list(sys.modules)).values())


@functools.lru_cache(256)
def _extras_of(distribution: importlib.metadata.Distribution) -> set[str]:
    found = (re.match(r"""([\w.-]+).*;.*extra == ["']([\w.-]+)""", line) for line in distribution.requires or [])
    return {normalized(it[1]) for it in found if it and not re.match(_NOT_FOR_USERS, it[2])}


@functools.lru_cache(1)
def _by_module(_names: object) -> dict[str, list[str]]:
    """Replaces `packages_distributions`, which in Python 3.10 misses numpy and all others without `top_level.txt`."""
    found: dict[str, list[str]] = {}
    for name, it in everything().items():
        for module in _top_modules(it.distribution):
            found.setdefault(module, []).append(name)
    return found


def _top_modules(distribution: importlib.metadata.Distribution) -> set[str]:
    if declared := (distribution.read_text("top_level.txt") or "").split():
        return set(declared)
    code = [file for file in distribution.files or [] if file.suffix in (".py", ".so", ".pyd")]
    return {file.parts[0].partition(".")[0] for file in code}
