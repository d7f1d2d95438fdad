"""Uploads that remember what the cluster has, so that a repeated call reads and sends none of its files again.

Invariants

* A file is known by its times only if it was already old when it was read. Two changes within one tick of a file
  system's clock leave the same times.
* On Linux it also had no writable memory map then, and is not on tmpfs. Such writes need not change the times.
"""

import asyncio
import hashlib
import os
import re
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

from .._transport import Transport
from .._tree import Tree
from .._uploads import Uploads

# The tick of the coarsest file systems.
_OLD_SECS = 2
_ITEMS_MAX = 10_000


class _Times(NamedTuple):
    kind: object
    # The path, device, inode, size and times of each file.
    files: tuple[tuple[str, int, int, int, int, int], ...]


class KnownUploads(Uploads):
    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self._items: dict[object, dict[str, Any]] = {}

    def forget(self) -> None:
        """Call it when the cluster has lost a file."""
        self._items.clear()

    def knows(self, stamp: object) -> bool:
        return stamp in self._items

    async def upload(self, content: bytes | Path | Tree) -> dict[str, Any]:
        send = super().upload
        return await self.once(await _stamp_of(content), lambda: send(content))

    async def once(self, stamp: object, send: Callable[[], Awaitable[dict[str, Any]]]) -> dict[str, Any]:
        """Returns the item that `send` has returned for this stamp. With the stamp None, it always sends."""
        if (item := self._items.get(stamp)) is None:
            if isinstance(stamp, _Times) and stamp.files and await asyncio.to_thread(_may_change_unseen, stamp):
                stamp = None
            item = await send()
        if len(self._items) >= _ITEMS_MAX:
            self.forget()
        if stamp is not None:
            self._items[stamp] = item
        return item


async def _stamp_of(content: bytes | Path | Tree) -> object:
    if isinstance(content, bytes):
        return hashlib.sha256(content).hexdigest()
    if isinstance(content, Tree):
        return await asyncio.to_thread(stamp_of_files, "tree", content.paths())
    return stamp_of_files("file", [content]) if content.is_file() else None


def stamp_of_files(kind: object, paths: Iterable[Path]) -> object:
    """Changes with the files, or is None if one of them is too new for that."""
    old, found = time.time() - _OLD_SECS, [(os.fspath(path), path.stat()) for path in paths]
    if any(max(it.st_mtime, it.st_ctime) > old for _, it in found):
        return None
    files = ((path, it.st_dev, it.st_ino, it.st_size, it.st_mtime_ns, it.st_ctime_ns) for path, it in found)
    return _Times(kind, tuple(files))


def _may_change_unseen(stamp: _Times) -> bool:
    """A map that is made later changes the times with its first write. Blocks."""
    if sys.platform != "linux":
        return False
    mounts = re.findall(rb"(?m)^\d+ \d+ (\d+):(\d+) .* - (?:tmpfs|ramfs) ", _read(Path("/proc/self/mountinfo")))
    in_memory = {os.makedev(int(major), int(minor)) for major, minor in mounts}
    maps = (_read(process / "maps") for process in Path("/proc").glob("[0-9]*"))
    mapped = {int(inode) for text in maps for inode in re.findall(rb" rw.s \S+ \S+ (\d+) ", text)}
    return any(device in in_memory or inode in mapped for _, device, inode, *_ in stamp.files)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
