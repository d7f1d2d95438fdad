"""Packs installed packages into the items of `shared`, as the cache keeps them.

A large file is an item by itself. The archive of the others is kept as a directory of numbered pieces, one for each
top-level name. So two versions of an environment share the bytes of each package that both have.
"""

import itertools
import shutil
import tarfile
import tempfile
from pathlib import Path
from typing import IO, Any

from .._tree import Tree
from .._uploads import digest_of
from . import cache


def pack(directory: Path, top: str, to: Path) -> list[dict[str, Any]]:
    """Returns the items, and moves their files to `to`, named by their digests."""
    tree = Tree(directory, False, [], is_checked=False)
    # A file that is sent by itself is not executable.
    large = tree.take_large(top, keeps=lambda path: path.parent.name == "bin")
    to.mkdir()
    with tempfile.TemporaryFile(dir=to) as archive:
        tree.pack(archive)
        sha256, size = digest_of(archive)
        _cut(archive, size, to / sha256)
    items = [{"name": top, "sha256": sha256, "size": size, "unpack": True}]
    for name, path in large:
        sha256, size = cache.share(path)
        path.replace(to / sha256)
        items.append({"name": name, "sha256": sha256, "size": size, "unpack": False})
    return items


def opened(path: Path) -> IO[bytes]:
    """The bytes of an item. Blocks."""
    if not path.is_dir():
        return path.open("rb")
    archive = tempfile.TemporaryFile(dir=cache.directory())
    for piece in sorted(path.iterdir(), key=lambda it: int(it.name)):
        with piece.open("rb") as file:
            shutil.copyfileobj(file, archive)
    archive.seek(0)
    return archive


def _cut(archive: IO[bytes], size: int, to: Path) -> None:
    archive.seek(0)
    with tarfile.open(fileobj=archive, mode="r:") as tar:
        tops = itertools.groupby(tar, key=lambda member: member.name.partition("/")[0])
        starts = {next(members).offset for _, members in tops}
    to.mkdir()
    archive.seek(0)
    for number, (start, end) in enumerate(itertools.pairwise(sorted({0, *starts, size}))):
        (to / str(number)).write_bytes(archive.read(end - start))
        cache.share(to / str(number))
