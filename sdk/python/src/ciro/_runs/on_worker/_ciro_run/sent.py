"""Adds to the list of the files that the worker does not save while they are unchanged.

Its format is in `src/blobs/outputs/omitted.rs`. A run has one list, also if it has several commands.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable

from .plan import PARTS, SENT


def begin(outputs: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(os.path.join(outputs, SENT))


def add_files(outputs: str, files: Iterable[tuple[str, int, int]]) -> None:
    """Each has its name below `outputs`, its size, and its time of modification in nanoseconds."""
    top, prefix = _top_of(outputs)
    _add(top, (b"%d %d %b" % (size, modified_ns, os.fsencode(prefix + name)) for name, size, modified_ns in files))


def add_wishes(outputs: str, wishes: Iterable[bytes]) -> None:
    """Wishes hold for the whole run, so only its top has any."""
    top, prefix = _top_of(outputs)
    if not prefix:
        _add(top, wishes)


def _top_of(outputs: str) -> tuple[str, str]:
    """The run's own `outputs`, and the way from there."""
    above, number = os.path.split(outputs)
    top, name = os.path.split(above)
    return (top, f"{PARTS}/{number}/") if name == PARTS else (outputs, "")


def _add(top: str, records: Iterable[bytes]) -> None:
    with open(os.path.join(top, SENT), "ab") as listed:
        listed.writelines(record + b"\0" for record in records)
