"""Reads the files of a run's code, for credentials and for what they take from their surroundings.

Invariant: a file is read again unless its size, its times and its inode are those of the last reading, and it was not
being written at that moment.
"""

import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

from .. import _credentials
from .._own_files import name_for
from .._packages import cache
from . import references
from .selection import Entry

_FORMAT = 2
# Some file systems have coarse times, so a file that is younger may change again unnoticed.
_SETTLED_SECS = 2


class Reading(NamedTuple):
    has_credentials: bool
    variables: list[str]


def of_code(root: Path, code: Iterable[Entry]) -> dict[str, Reading]:
    """By the names of the files in which it has found anything."""
    return {name: Reading(*found) for name, found in _remembered("readings", root, code, _read).items() if found}


def paths_in(root: Path, code: Iterable[Entry]) -> dict[str, list[str]]:
    """By the names of the files. It is ten times as slow as `of_code`, so give it only those that matter."""
    return _remembered("paths", root, code, lambda name, text: sorted(references.paths_in(name, text)))


def _read(name: str, text: bytes) -> Reading | None:
    reading = Reading(_credentials.are_in(text), sorted(references.variables_in(name, text)))
    return reading if any(reading) else None


def _remembered(kind: str, root: Path, code: Iterable[Entry], read: Callable[[str, bytes], Any]) -> dict[str, Any]:
    key = name_for(kind, str(root), _FORMAT)
    known = cache.load(key) or {}
    settled = time.time() - _SETTLED_SECS
    found = {}
    has_changed = False
    for entry in filter(Entry.is_file, code):
        about = entry.about
        stamp = f"{about.st_size} {about.st_mtime_ns} {about.st_ctime_ns} {about.st_ino}"
        if (earlier := known.get(entry.name)) and earlier[0] == stamp:
            found[entry.name] = earlier[1]
            continue
        *directories, name = entry.name.split("/")
        is_package = any(it in _credentials.PACKAGE_NAMES for it in directories)
        found[entry.name] = read(name, b"" if is_package else _credentials.text_of(entry.path, entry.size()))
        if max(about.st_mtime, about.st_ctime) < settled:
            known[entry.name] = stamp, found[entry.name]
            has_changed = True
    if has_changed:
        cache.store(key, known)
    return found
