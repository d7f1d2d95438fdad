"""Finds credentials, and the environment variables and paths that are used, in the source files of a run.

The findings for each file are cached until it changes.
"""

import functools
import posixpath
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

from .. import _credentials
from .._file_cache import FileCache, Stamp
from . import references
from .selection import Entry

_FORMAT = 3


class Reading(NamedTuple):
    """What one file contains."""

    has_credentials: bool
    variables: list[str]


def of_code(root: Path, code: Iterable[Entry]) -> dict[str, Reading]:
    """Maps the name of each file that has credentials or reads environment variables to those findings."""
    found = _read_all("readings", root, code, _reading_of)
    return {name: Reading(*fields) for name, fields in found.items() if any(fields)}


def paths_in(root: Path, code: Iterable[Entry]) -> dict[str, list[str]]:
    """Maps the name of each file to the paths that it mentions. That is ten times as slow as `of_code`."""
    return _read_all("paths", root, code, _paths_of)


def absolute_paths_in(root: Path, code: Iterable[Entry]) -> dict[str, list[str]]:
    """Maps the name of each file to the absolute paths that it may read."""
    return _read_all("absolute-paths", root, code, _absolute_paths_of)


def _read_all(kind: str, root: Path, code: Iterable[Entry], read: Callable[[Entry], object]) -> dict[str, Any]:
    cache = FileCache(kind, str(root), _FORMAT)
    found = {}
    for entry in filter(Entry.is_file, code):
        stamp = Stamp({entry.path: entry.about})
        found[entry.name] = cache.get_or_read(entry.name, stamp, functools.partial(read, entry))
    cache.save()
    return found


def _reading_of(entry: Entry) -> Reading:
    text = _text_of(entry)
    return Reading(_credentials.are_in(text), sorted(references.variables_in(posixpath.basename(entry.name), text)))


def _paths_of(entry: Entry) -> list[str]:
    return sorted(references.paths_in(posixpath.basename(entry.name), _text_of(entry)))


def _absolute_paths_of(entry: Entry) -> list[str]:
    return sorted(references.absolute_paths_in(posixpath.basename(entry.name), _text_of(entry)))


def _text_of(entry: Entry) -> bytes:
    """Empty for a file of an installed package."""
    is_package = any(it in _credentials.PACKAGE_NAMES for it in entry.name.split("/")[:-1])
    return b"" if is_package else _credentials.text_of(entry.path, entry.size())
