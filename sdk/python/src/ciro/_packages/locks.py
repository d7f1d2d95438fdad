"""Reads and writes the `pylock.toml` in which uv says what workers get.

Invariant: a lock here has only the packages and the wheels of one target, and its paths are absolute. So it means the
same in any directory, on the client and on a worker.
"""

import functools
import os
import re
import urllib.parse
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import tomli_w
from packaging import markers, tags, utils

from .._toml import tomllib

# Minor versions of glibc. Wheels for the first run on most workers, and the default image has the second.
GLIBC, NEWER_GLIBC = 34, 39
_PYPI, _FILES_OF_PYPI = "https://pypi.org/simple", "https://files.pythonhosted.org/"
_SOURCES = ("sdist", "archive", "directory", "vcs")

# An item of the file's `packages`.
Entry = dict[str, Any]
# By the packages' names.
Lock = dict[str, Entry]


class Target(NamedTuple):
    # As `uname -m` prints it on Linux.
    platform: str
    # Such as 3.12.3.
    python: str
    needs_gpu: bool
    # That Python on this machine. uv builds with it.
    interpreter: str

    def minor_python(self) -> str:
        return ".".join(self.python.split(".")[:2])

    def options(self, glibc: int) -> list[str]:
        """For uv."""
        return ["--python", self.interpreter, "--python-platform", f"{self.platform}-manylinux_2_{glibc}"]


def parse(text: str, base: Path, target: Target) -> Lock:
    """`base` is the directory at which the relative paths begin."""
    lock = {}
    for entry in tomllib.loads(text).get("packages", []):
        if "marker" in entry and not markers.Marker(entry.pop("marker")).evaluate(_environment(target)):
            continue
        if wheels := [it for it in entry.pop("wheels", []) if _fits(it, target, NEWER_GLIBC)]:
            entry["wheels"] = wheels
        for source in sources_of(entry):
            source.pop("upload-time", None)
            if "path" in source:
                source["path"] = os.path.normpath(base / source["path"])
        lock[entry["name"]] = entry
    return lock


def text_of(entries: Iterable[Mapping[str, Any]]) -> str:
    packages = [_with_known_index(dict(entry)) for entry in entries]
    return tomli_w.dumps({"lock-version": "1.0", "created-by": "ciro", "packages": packages})


def is_of_pypi(entry: Entry) -> bool:
    urls = [source.get("url", "") for source in sources_of(entry)]
    return is_from_index(entry) and bool(urls) and all(url.startswith(_FILES_OF_PYPI) for url in urls)


def sources_of(entry: Entry) -> list[dict[str, Any]]:
    """The wheels come first."""
    return [*entry.get("wheels", []), *(entry[kind] for kind in _SOURCES if kind in entry)]


def has_wheel(entry: Entry) -> bool:
    return "wheels" in entry or ("archive" in entry and _file_name(entry["archive"]).endswith(".whl"))


def is_from_index(entry: Entry) -> bool:
    return not entry.keys() & {"archive", "directory", "vcs"}


def versions_in(lock: Lock) -> dict[str, str]:
    """Of the packages from an index."""
    return {name: entry["version"] for name, entry in lock.items() if is_from_index(entry)}


def download_bytes(lock: Lock) -> int:
    """Some indexes do not tell a file's size."""
    return sum(source.get("size", 0) for entry in lock.values() for source in sources_of(entry)[:1])


def glibc_of(lock: Lock, target: Target) -> int:
    choices = (entry["wheels"] for entry in lock.values() if "wheels" in entry)
    is_usual = all(any(_fits(wheel, target, GLIBC) for wheel in wheels) for wheels in choices)
    return GLIBC if is_usual else NEWER_GLIBC


def release_of(entry: Entry) -> str:
    """As a line of requirements names it."""
    if is_from_index(entry):
        return f"{entry['name']}=={entry['version']}"
    (source,) = sources_of(entry)
    place = source.get("url") or Path(source["path"]).as_uri()
    return f"{entry['name']} @ git+{place}@{source['commit-id']}" if "vcs" in entry else f"{entry['name']} @ {place}"


def _with_known_index(entry: Entry) -> Entry:
    """Another index's address may have a token. With PyPI's, uv takes a package from its cache without a request."""
    entry.pop("index", None)
    return entry | {"index": _PYPI} if is_of_pypi(entry) else entry


def _file_name(source: Mapping[str, Any]) -> str:
    place = source.get("name") or source.get("path") or urllib.parse.unquote(urllib.parse.urlsplit(source["url"]).path)
    return re.split(r"[/\\]", place)[-1]


def _fits(wheel: Mapping[str, Any], target: Target, glibc: int) -> bool:
    return not _tags(target, glibc).isdisjoint(utils.parse_wheel_filename(_file_name(wheel))[3])


@functools.cache
def _tags(target: Target, glibc: int) -> set[tags.Tag]:
    major, minor = map(int, target.python.split(".")[:2])
    systems = [f"manylinux_2_{it}" for it in range(5, glibc + 1)]
    systems += ["manylinux1", "manylinux2010", "manylinux2014", "linux"]
    platforms = [f"{it}_{target.platform}" for it in systems]
    interpreter = f"cp{major}{minor}"
    compiled = tags.cpython_tags((major, minor), [interpreter, f"{interpreter}m"], platforms)
    return {*compiled, *tags.compatible_tags((major, minor), interpreter, platforms)}


def _environment(target: Target) -> dict[str, str]:
    return {
        "implementation_name": "cpython",
        "implementation_version": target.python,
        "os_name": "posix",
        "platform_machine": target.platform,
        "platform_python_implementation": "CPython",
        "platform_release": "6.1",
        "platform_system": "Linux",
        "python_full_version": target.python,
        "python_version": target.minor_python(),
        "sys_platform": "linux",
    }
