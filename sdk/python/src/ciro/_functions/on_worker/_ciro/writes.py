"""Finds the files below the directories of `writes=` that the calls have changed, and those that they have appended to.

A file that was sent and is unchanged does not come back: it would replace what another job has written meanwhile.
An append is noted on disk at once, so that the note outlives a crash and comes from forked processes too.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from typing import Any

from .missed import stat

APPENDED = ".ciro-appended"
# In a line for a shell. The appends of other programs, and of code in C, are not seen.
APPENDS_TO = re.compile(r""">>\s*(?:"([^"]+)"|'([^']+)'|([^\s;|&)]+))""")

Stamp = tuple[int, int, int]


class Writes:
    """Make it in the working directory, before the first call."""

    def __init__(self, directories: list[str]) -> None:
        self._root, self._directories = os.getcwd(), tuple(f"{it}/" for it in directories)
        places = (place for it in directories for place in os.walk(it, followlinks=True))
        paths = (os.path.join(parent, name) for parent, _, names in places for name in names)
        self._sent = {path: stamp_of(path) for path in paths}
        if directories:
            sys.addaudithook(self._on_event)

    def is_untouched(self, path: str) -> bool:
        return self._sent.get(path) == stamp_of(os.path.join(self._root, path))

    def appended(self) -> list[str]:
        """Temporary files are gone, and so a result that is compared does not have their names."""
        try:
            with open(os.path.join(self._root, APPENDED), "rb") as file:
                paths = {os.fsdecode(it) for it in file.read().split(b"\0")}
        except FileNotFoundError:
            return []
        return sorted(path for path in paths if os.path.isfile(path))

    def _on_event(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in ("open", "os.system", "subprocess.Popen"):
            return
        # No fault here may fail a call.
        with contextlib.suppress(Exception):
            for path in targets_of(event, args):
                self._note(os.path.relpath(path, self._root))

    def _note(self, path: str) -> None:
        if path.startswith(self._directories):
            with open(os.path.join(self._root, APPENDED), "ab", buffering=0) as file:
                file.write(os.fsencode(path) + b"\0")


def targets_of(event: str, args: tuple[Any, ...]) -> list[str]:
    """The files that an audited event appends to."""
    if event == "open":
        # A zip file is continued through "r+", and made if that fails.
        is_continued = args[2] & os.O_RDWR and not args[2] & os.O_CREAT and stamp_of(args[0]) is None
        return [os.fsdecode(args[0])] if args[2] & os.O_APPEND or is_continued else []
    words, directory = ([args[0]], None) if event == "os.system" else args[1:3]
    found = (names for word in words for names in APPENDS_TO.findall(os.fsdecode(word)))
    return [os.path.join(os.fsdecode(directory or "."), "".join(names)) for names in found]


def stamp_of(path: str) -> Stamp | None:
    try:
        about = stat(path)
    except OSError:
        return None
    return about.st_ino, about.st_size, about.st_ctime_ns
