"""Repeats what an earlier attempt or run has changed, and its files do not show: removals, and links to data.

The worker lists those in each save, once the list of sent files asks for it. Until then it saves the earlier list.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterable

from .environment import Unsuitable
from .plan import CHANGES, PARTS
from .sent import add_wishes


def repeat(outputs: str, sent: Iterable[str], is_as_sent: Callable[[str], bool], has_own_view: bool) -> set[str]:
    """Returns the names of the sent files that it has removed."""
    lines = _read(os.path.join(outputs, CHANGES))
    if ["incomplete"] in lines:
        raise Unsuitable("the saved run has made more links or removals than a save can list: start a new run")
    removed = {line[1] for line in lines if line[0] == "removed"}
    emptied = {line[1] for line in lines if line[0] == "emptied"}
    gone = _remove(outputs, sent, is_as_sent, removed, emptied) if removed or emptied else set()
    # Elsewhere the paths differ from attempt to attempt.
    for _, name, target in (line for line in lines if line[0] == "link" and has_own_view):
        os.makedirs(os.path.dirname(os.path.join(outputs, name)), exist_ok=True)
        with contextlib.suppress(FileExistsError):
            os.symlink(target, os.path.join(outputs, name))
    add_wishes(outputs, [b"list removals", *[b"list links"] * has_own_view])
    with contextlib.suppress(FileNotFoundError):
        os.unlink(os.path.join(outputs, CHANGES))
    return gone


def hand_to_parts(outputs: str) -> None:
    """Moves each line about one of several commands into a list in that one's directory."""
    path = os.path.join(outputs, CHANGES)
    lists: dict[str, list[bytes]] = {}
    if not os.path.exists(path):
        return
    with open(path, "rb") as file:
        for line in file:
            found = re.match(rb"(\w+\t)(%b/\d+)/(.*)" % PARTS.encode(), line, re.DOTALL)
            directory, own = (found[2].decode(), found[1] + found[3]) if found else ("", line)
            lists.setdefault(directory, []).append(own)
    for directory, lines in {"": [], **lists}.items():
        os.makedirs(os.path.join(outputs, directory), exist_ok=True)
        with open(os.path.join(outputs, directory, CHANGES), "wb") as file:
            file.writelines(lines)


def _read(path: str) -> list[list[str]]:
    with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
        return [[_unescaped(field) for field in line.rstrip(b"\n").split(b"\t")] for line in file]
    return []


def _unescaped(field: bytes) -> str:
    return os.fsdecode(field.decode("unicode_escape").encode("latin-1"))


def _remove(
    outputs: str, sent: Iterable[str], is_as_sent: Callable[[str], bool], removed: set[str], emptied: set[str]
) -> set[str]:
    def is_gone(name: str) -> bool:
        above = os.path.dirname(name)
        return bool(name) and (name in removed or above in emptied or is_gone(above))

    gone = {name for name in sent if is_gone(name) and is_as_sent(name)}
    for name in gone:
        os.unlink(os.path.join(outputs, name))
    for directory in {os.path.dirname(name) for name in gone}:
        # It fails at the first one that still has something.
        with contextlib.suppress(OSError):
            while is_gone(directory):
                os.rmdir(os.path.join(outputs, directory))
                directory = os.path.dirname(directory)
    return gone
