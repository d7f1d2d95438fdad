"""Finds the files below the directories of `writes=` that the calls have changed, and notes how they were opened.

A file that was sent and is unchanged does not come back: it would replace what another job has written meanwhile.
A file that was not sent may exist at the client, which gives it up only for one that was written from its beginning.
A note is on disk at once, so that it outlives a crash and comes from forked processes too.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import Iterator
from typing import Any

from .missed import stat

NOTES = ".ciro-writes"
# The first letter of a note. A file that is only created, as by `touch`, would keep the content that it has.
APPENDED, CREATED, REPLACED = "a", "c", "r"
# In a line for a shell. What other programs and code in C do is not seen.
APPENDS_TO = re.compile(r""">>\s*(?:"([^"]+)"|'([^']+)'|([^\s;|&)]+))""")

Stamp = tuple[int, int, int]


class Writes:
    """Make it in the working directory, before the first call."""

    def __init__(self, directories: list[str]) -> None:
        self._root, self._directories = os.getcwd(), tuple(f"{it}/" for it in directories)
        self._sent = {path: stamp_of(path) for path in self._paths()}
        if directories:
            sys.addaudithook(self._on_event)

    def is_untouched(self, path: str) -> bool:
        return self._sent.get(path) == stamp_of(os.path.join(self._root, path))

    def notes(self) -> dict[str, list[str]]:
        """Temporary files are gone, and so a result that is compared does not have their names."""
        noted: dict[str, set[str]] = {APPENDED: set(), CREATED: set(), REPLACED: set()}
        with contextlib.suppress(FileNotFoundError), open(os.path.join(self._root, NOTES), "rb") as file:
            for note in map(os.fsdecode, file.read().split(b"\0")[:-1]):
                noted[note[0]].add(note[1:])
        paths = set(self._paths())
        appended = paths & (noted[APPENDED] | noted[CREATED] - noted[REPLACED] - self._sent.keys())
        unseen = paths - appended - noted[REPLACED] - self._sent.keys()
        return {name: sorted(it) for name, it in [("appended", appended), ("unseen", unseen)] if it}

    def _paths(self) -> Iterator[str]:
        places = (place for it in self._directories for place in os.walk(it, followlinks=True))
        return (os.path.join(parent, name) for parent, _, names in places for name in names)

    def _on_event(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in ("open", "os.rename", "os.system", "subprocess.Popen"):
            return
        # No fault here may fail a call.
        with contextlib.suppress(Exception):
            # To append to a file that is missing, this module writes a new one.
            if sys._getframe(1).f_globals["__name__"] != "tarfile":
                for kind, path in targets_of(event, args):
                    self._note(kind, os.path.relpath(path, self._root))

    def _note(self, kind: str, path: str) -> None:
        if path.startswith(self._directories):
            # The client may have made the directory.
            os.makedirs(os.path.join(self._root, os.path.dirname(path)), exist_ok=True)
            with open(os.path.join(self._root, NOTES), "ab", buffering=0) as file:
                file.write(os.fsencode(kind + path) + b"\0")


def targets_of(event: str, args: tuple[Any, ...]) -> list[tuple[str, str]]:
    """The files that an audited event writes, each after its kind of note."""
    if event == "open":
        kind = kind_of_open(args[0], args[2])
        return [(kind, os.fsdecode(args[0]))] if kind else []
    if event == "os.rename":
        return [(REPLACED, os.fsdecode(args[1]))]
    words, directory = ([args[0]], None) if event == "os.system" else args[1:3]
    found = (names for word in words for names in APPENDS_TO.findall(os.fsdecode(word)))
    return [(APPENDED, os.path.join(os.fsdecode(directory or "."), "".join(names))) for names in found]


def kind_of_open(path: str, flags: int) -> str | None:
    # A zip file is continued through "r+", and made if that fails.
    if flags & os.O_APPEND or (flags & os.O_RDWR and not flags & os.O_CREAT and stamp_of(path) is None):
        return APPENDED
    if flags & os.O_TRUNC:
        return REPLACED
    return CREATED if flags & os.O_CREAT else None


def stamp_of(path: str) -> Stamp | None:
    try:
        about = stat(path)
    except OSError:
        return None
    return about.st_ino, about.st_size, about.st_ctime_ns
