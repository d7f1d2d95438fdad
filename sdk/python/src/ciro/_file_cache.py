"""Remembers what was computed from local files, such as their digest, so that unchanged files are not read again.

Invariants, as in `src/cli/uploads/known_digests.rs`

* A value is used only for the same devices, inodes, sizes, times of modification and times of change.
* It is remembered only if the files were already old when they were read. Two changes within one tick of a file
  system's clock leave the same times.
* A digest is remembered only if a write through a memory map would also change the times.
* A failure to read or write the cache is no error.
"""

import contextlib
import functools
import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from . import _own_files

# Their times show every change.
_RELIABLE = {"ext4", "xfs", "btrfs", "f2fs", "zfs"}
# Their times show no write through a memory map.
_IN_MEMORY = {"tmpfs", "ramfs"}
# The tick of the coarsest file systems.
_OLD_SECS = 2
# A write through a memory map changes the times only if its page is clean, and a page stays dirty for up to this long.
_DIRTY_SECS = 60


class Stamp:
    """The state of some files before they are read. `detail` is whatever else their value depends on."""

    def __init__(self, files: Mapping[str, os.stat_result], detail: object = None) -> None:
        self._files = files
        self._detail = detail
        states = [(it.st_dev, it.st_ino, it.st_size, it.st_mtime_ns, it.st_ctime_ns) for it in files.values()]
        self.key = _own_files.name_for(list(files), states, repr(detail))

    @classmethod
    def of(cls, paths: Iterable[Path | str], detail: object = None) -> "Stamp":
        return cls({os.fspath(path): os.stat(path) for path in paths}, detail)

    def is_current(self) -> bool:
        try:
            return self.key == Stamp.of(self._files, self._detail).key
        except OSError:
            return False

    def is_old(self) -> bool:
        return self._age() >= _OLD_SECS

    def holds_in_this_process(self) -> bool:
        """Whether a digest may be remembered in memory. A map that is made later changes the times. Blocks."""
        if sys.platform != "linux" or not self._files:
            return self.is_old()
        if not self.is_old() or self._file_systems() & _IN_MEMORY:
            return False
        return _mapped_inodes().isdisjoint(it.st_ino for it in self._files.values())

    def holds_on_disk(self) -> bool:
        """Whether a digest may be remembered for later processes. Blocks."""
        has_fine_times = all(it.st_ctime_ns % 10**9 for it in self._files.values())
        if not (self._files and self.is_old() and has_fine_times and self._file_systems() <= _RELIABLE):
            return False
        return self._age() >= _DIRTY_SECS or all(map(_write_back, self._one_path_per_device()))

    def _age(self) -> float:
        return time.time() - max((max(it.st_mtime, it.st_ctime) for it in self._files.values()), default=0)

    def _one_path_per_device(self) -> Iterable[str]:
        return {about.st_dev: path for path, about in self._files.items()}.values()

    def _file_systems(self) -> set[str]:
        return set(map(_file_system_of, self._one_path_per_device()))


class FileCache:
    """Named JSON values, each with its stamp. All caches with the same `identity` use one file."""

    def __init__(self, *identity: object) -> None:
        self._path = _own_files.cache_directory() / "digests" / _own_files.name_for(*identity)
        self._has_changed = False

    @functools.cached_property
    def _entries(self) -> dict[str, Any]:
        return _own_files.read_json(self._path) or {}

    def get(self, name: str, stamp: Stamp) -> Any:
        key, value = self._entries.get(name, (None, None))
        return value if key == stamp.key else None

    def put(self, name: str, stamp: Stamp, value: object) -> None:
        self._entries[name] = stamp.key, value
        self._has_changed = True

    def get_or_read(self, name: str, stamp: Stamp, read: Callable[[], object]) -> Any:
        """For what is found in source files, which nobody writes through a memory map."""
        if (value := self.get(name, stamp)) is None:
            is_old = stamp.is_old()
            value = read()
            if is_old:
                self.put(name, stamp, value)
        return value

    def save(self) -> None:
        if self._has_changed:
            with contextlib.suppress(OSError):
                _own_files.write_json(self._path, self._entries)


def _file_system_of(path: str) -> str:
    """Empty outside Linux. Of the mounts above the path, the deepest counts, and of those the last."""
    real = Path(os.path.realpath(path))
    kinds = {}
    for escaped, kind in re.findall(r"(?m)^\S+ (\S+) (\S+)", os.fsdecode(_read(Path("/proc/self/mounts")))):
        point = re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), escaped)
        kinds[point] = kind
    return next((kinds[str(above)] for above in [real, *real.parents] if str(above) in kinds), "")


def _mapped_inodes() -> set[int]:
    """Of the files to which a process can write through a memory map."""
    maps = (_read(process / "maps") for process in Path("/proc").glob("[0-9]*"))
    return {int(inode) for text in maps for inode in re.findall(rb" rw.s \S+ \S+ (\d+) ", text)}


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""


def _write_back(path: str) -> bool:
    """Cleans all pages of the file system that has this file."""
    import ctypes

    with open(path, "rb") as file:
        return bool(ctypes.CDLL(None).syncfs(file.fileno()) == 0)
