"""Finds the files that the calls have written into the working directory. They end with the job."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator

NAMED_MAX = 5
# A large directory of inputs is not searched to its end.
ENTRIES_MAX = 2000


def versions() -> dict[str, int]:
    """The time of each file."""
    files = (entry for entry in itertools.islice(entries(), ENTRIES_MAX) if entry.is_file(follow_symlinks=False))
    return {entry.path[2:]: entry.stat().st_mtime_ns for entry in files}


def entries() -> Iterator[os.DirEntry[str]]:
    """The nearest come first. Hidden files are usually caches."""
    left = ["."]
    while left:
        try:
            found = [it for it in os.scandir(left.pop(0)) if not it.name.startswith(".") and it.path != "./outputs"]
        except OSError:
            continue
        left += [entry.path for entry in found if entry.is_dir(follow_symlinks=False)]
        yield from found


def since(before: dict[str, int], returned: set[str]) -> list[str]:
    """`returned` has the absolute paths that the client gets."""
    written = (name for name, time in versions().items() if before.get(name) != time)
    return sorted(name for name in written if os.path.abspath(name) not in returned)[:NAMED_MAX]
