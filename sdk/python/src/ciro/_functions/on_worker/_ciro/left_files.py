"""Finds the files of the working directory that the calls have made, changed or deleted. They end with the job."""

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
    """The nearest come first. Hidden directories are usually caches."""
    left = ["."]
    while left:
        try:
            listed = list(os.scandir(left.pop(0)))
        except OSError:
            continue
        found = [it for it in listed if not it.name.startswith(".ciro-") and it.path != "./outputs"]
        left += [entry.path for entry in found if entry.is_dir(follow_symlinks=False) and entry.name[0] != "."]
        yield from found


def since(before: dict[str, int], returned: set[str], writes: list[str]) -> dict[str, list[str]]:
    """The new, changed and deleted files. The client gets the absolute paths in `returned`, and all below `writes`."""
    below = tuple(f"{it}/" for it in writes)
    written = (name for name, time in versions().items() if before.get(name) != time and not name.startswith(below))
    lost = sorted(name for name in written if os.path.abspath(name) not in returned)
    left = [name for name in lost if name not in before and os.path.basename(name)[0] != "."]
    changed = [name for name in lost if name in before]
    deleted = sorted(name for name in before if not os.path.lexists(name))
    return {"left": left[:NAMED_MAX], "changed": changed[:NAMED_MAX], "deleted": deleted[:NAMED_MAX]}
