"""Reads the numbers of the metrics.json that a command has written.

Invariant: a file that the client has sent, or that an earlier run has written, is not taken for this command's.
"""

from __future__ import annotations

import json
import math
import os
import time
from collections.abc import Iterator

from .leftovers import entries_below
from .plan import OWNER, End

_NAME = "metrics.json"
_BYTES_MAX = 16 << 20
_NUMBERS_MAX, _KEY_CHARS_MAX = 100, 80


def add_to(end: End, outputs: str) -> None:
    """Of several such files, the newest counts. A file that gives no numbers gets a note."""
    try:
        if path := _newest(outputs):
            numbers = _numbers_in(path)
            end["metrics"] = dict(numbers[:_NUMBERS_MAX])
            if len(numbers) > _NUMBERS_MAX:
                end["notes"].append(f"only the first {_NUMBERS_MAX} numbers of {_NAME} are in the table")
    except (OSError, ValueError, RecursionError, OverflowError) as error:
        end["notes"].append(f'{_NAME} must be one object such as {{"loss": 0.1}}, and gives no numbers: {error}')


def _newest(outputs: str) -> str | None:
    began_ns = os.stat(os.path.join(outputs, OWNER)).st_mtime_ns
    named = (it for it in entries_below(outputs) if it.name == _NAME and it.is_file(follow_symlinks=False))
    written = [(it.stat().st_mtime_ns, it.path) for it in named if began_ns <= it.stat().st_mtime_ns <= time.time_ns()]
    return max(written)[1] if written else None


def _numbers_in(path: str) -> list[tuple[str, float | str]]:
    if os.path.getsize(path) > _BYTES_MAX:
        raise ValueError(f"it has more than {_BYTES_MAX >> 20} MiB")
    with open(path, "rb") as file:
        document = json.load(file)
    if not isinstance(document, dict):
        raise ValueError("it has a list or a single value")
    if not (numbers := list(_flattened(document, ""))):
        raise ValueError("it has only texts, lists or the like")
    return numbers


def _flattened(document: dict[str, object], prefix: str) -> Iterator[tuple[str, float | str]]:
    for key, value in document.items():
        if isinstance(value, dict):
            yield from _flattened(value, f"{prefix}{key}.")
        elif isinstance(value, (int, float)) and not isinstance(value, bool):
            yield (prefix + key)[-_KEY_CHARS_MAX:], value if math.isfinite(value) else str(value)
