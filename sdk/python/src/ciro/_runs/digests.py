"""Remembers the digests of local files and of archives of them on disk, so that a second run reads none again.

Invariants, as in `src/cli/uploads/known_digests.rs`

* A digest is used only for the same devices, inodes, sizes, times of modification and times of change.
* It is remembered only on file systems whose times show every change, only if they were old before the files were
  read, and only if they were the same after that.
* A failure to read or write an entry fails no run.
"""

import contextlib
import functools
import hashlib
import os
import re
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from .._own_files import cache_directory
from .selection import Entry

_FILE_SYSTEMS = ("ext4", "xfs", "btrfs", "f2fs", "zfs")
# Two changes within one tick of a file system's clock leave the same times.
_OLD_SECS = 2
# A write through a memory map changes the times only if its page is clean, and a page stays dirty for up to this long.
_DIRTY_SECS = 60


class Remembered:
    """The digest and the size of some content that is made of `entries`."""

    def __init__(self, kind: str, entries: Sequence[Entry]) -> None:
        self._files = [entry for entry in entries if entry.is_file()]
        self._stamp = _stamp_of(entries)
        # One place for each content that keeps its first file, so the directory needs no cleaning.
        place = hashlib.sha256(os.fsencode(f"{kind} {entries[0].path if entries else ''}")).hexdigest()[:32]
        self._path = cache_directory() / "digests" / place

    def known(self) -> tuple[str, int] | None:
        with contextlib.suppress(OSError, ValueError):
            stamp, sha256, size = self._path.read_text().split()
            return (sha256, int(size)) if stamp == self._stamp else None
        return None

    def compute(self, read: Callable[[], tuple[str, int]]) -> tuple[str, int]:
        is_safe = self._files and self._shows_later_changes()
        sha256, size = read()
        with contextlib.suppress(OSError):
            if is_safe and all(_line(it) == _line(it._replace(about=os.stat(it.path))) for it in self._files):
                self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                draft = self._path.with_suffix(f".{os.getpid()}")
                draft.write_text(f"{self._stamp} {sha256} {size}\n")
                draft.replace(self._path)
        return sha256, size

    def forget(self) -> None:
        with contextlib.suppress(OSError):
            self._path.unlink()

    def _shows_later_changes(self) -> bool:
        age = time.time() - max(max(it.about.st_mtime, it.about.st_ctime) for it in self._files)
        has_fine_times = all(it.about.st_ctime_ns % 10**9 for it in self._files)
        paths = {it.about.st_dev: it.path for it in self._files}.values()
        if age < _OLD_SECS or not has_fine_times or not all(_file_system_of(it) in _FILE_SYSTEMS for it in paths):
            return False
        return age >= _DIRTY_SECS or all(map(_write_back, paths))


def _stamp_of(entries: Sequence[Entry]) -> str:
    """The times of a directory do not count, since its archive has only its name."""
    return hashlib.sha256(
        os.fsencode("".join(_line(it) if it.is_file() else f"{it.name}\0" for it in entries))
    ).hexdigest()


def _line(entry: Entry) -> str:
    about = entry.about
    return f"{entry.name}\0{about.st_dev} {about.st_ino} {about.st_size} {about.st_mtime_ns} {about.st_ctime_ns}\0"


def _file_system_of(path: str) -> str:
    real = Path(os.path.realpath(path))
    above = [(len(point), number, kind) for number, (point, kind) in enumerate(_mounts()) if real.is_relative_to(point)]
    return max(above)[2] if above else ""


@functools.cache
def _mounts() -> list[tuple[str, str]]:
    """The mount points with their file systems. Only Linux has any."""
    try:
        lines = os.fsdecode(Path("/proc/self/mounts").read_bytes()).splitlines()
    except OSError:
        return []
    fields = (line.split(" ") for line in lines)
    return [(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), it[1]), it[2]) for it in fields]


def _write_back(path: str) -> bool:
    """Cleans all pages of the file system that has this file."""
    if sys.platform != "linux":
        return False
    import ctypes

    with open(path, "rb") as file:
        return bool(ctypes.CDLL(None).syncfs(file.fileno()) == 0)
