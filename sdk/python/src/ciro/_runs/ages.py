"""The order of the modification times in a checkpoint. Programs continue from their newest file.

It is a list after the end of the archive, whose format is in `src/blobs/checkpoint/list.rs`.
"""

import itertools
import os
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

_MAGIC = b"ciro-ls1"
_FOOTER_BYTES, _BLOCK_BYTES, _LIST_BYTES_MAX = 16, 512, 32 << 20
_NEWER, _AS_OLD = b">", b"="
_STEP_NS = 1_000_000


def times_in(archive: IO[bytes]) -> Iterator[tuple[str, int]]:
    """The names in an archive, each with a time in nanoseconds. The newest is about now."""
    end = archive.seek(0, os.SEEK_END)
    archive.seek(max(0, end - _FOOTER_BYTES))
    size, magic = int.from_bytes(archive.read(8), "little"), archive.read()
    padded = size + _FOOTER_BYTES + -(size + _FOOTER_BYTES) % _BLOCK_BYTES
    if magic != _MAGIC or padded > min(end, _LIST_BYTES_MAX + _BLOCK_BYTES):
        return
    archive.seek(end - padded)
    items = archive.read(size).split(b"\0")[:-1:2]
    modified_ns = time.time_ns() - len(items) * _STEP_NS
    for item in items:
        modified_ns += _STEP_NS * item.startswith(_NEWER)
        yield os.fsdecode(item[1:]), modified_ns


def encode(entries: Iterable[tuple[str, Path]]) -> bytes:
    """The list for an archive of these files."""
    by_age = sorted((path.stat().st_mtime_ns, os.fsencode(name)) for name, path in entries)
    items = bytearray()
    for _, equally_old in itertools.groupby(by_age, key=lambda item: item[0]):
        for number, (_, name) in enumerate(equally_old):
            items += (_AS_OLD if number else _NEWER) + name + b"\0\0"
    return (
        bytes(items) + bytes(-(len(items) + _FOOTER_BYTES) % _BLOCK_BYTES) + len(items).to_bytes(8, "little") + _MAGIC
    )
