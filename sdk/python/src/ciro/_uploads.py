"""Uploads of bytes, files and directories. They skip what the cluster has, and continue after a break.

At most one part of each upload is in memory.
"""

import asyncio
import contextlib
import hashlib
import io
import stat
import tarfile
import tempfile
import weakref
from pathlib import Path
from typing import IO, Any

from ._errors import ApiError
from ._transport import Retries, Transport

_PART_BYTES = 4 << 20

# The node answers after this time while it still copies the file to the others.
_WAIT_SECS = 20

# A smaller file is read in about the time of a question for the limit.
_ASK_ABOVE = 16 << 20


class Uploads:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        # Uploads of the same bytes take turns.
        self._turns: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()

    async def upload(self, content: bytes | Path) -> dict[str, Any]:
        """Returns `sha256` and `size`. A directory becomes a tar archive."""
        if isinstance(content, Path):
            await self._check_size(content)
        with await asyncio.to_thread(_open, content) as file:
            sha256, size = await asyncio.to_thread(_digest, file)
            turn = self._turns.setdefault(sha256, asyncio.Lock())
            async with turn:
                await self._send(file, sha256, size)
        return {"sha256": sha256, "size": size}

    async def _check_size(self, path: Path) -> None:
        """Refuses what is too large for the cluster, before all of it is packed and read for its digest."""
        size = await asyncio.to_thread(_size, path)
        if size <= _ASK_ABOVE:
            return
        try:
            limit = (await self._transport.call("GET", "/files", {"limit": 1}))["max_file_bytes"]
        except ApiError:
            return  # The upload finds out.
        if size > limit:
            # A node refuses the size, whatever the digest, in the words that an upload would get.
            await self._transport.call("POST", f"/files/{'0' * 64}/upload", {"size": size})

    async def _send(self, file: IO[bytes], sha256: str, size: int) -> None:
        call, path, retries = self._transport.call, f"/files/{sha256}", Retries(self._transport.patience)
        upload, furthest = await call("POST", f"{path}/upload", {"size": size}), 0
        while not upload["stored"]:
            offset = upload["offset"]
            if offset > furthest:
                furthest = offset
                retries.note_progress()
            part = await asyncio.to_thread(_read, file, offset, min(_PART_BYTES, size - offset))
            try:
                upload = await call("PUT", path, {"size": size, "offset": offset, "wait_secs": _WAIT_SECS}, body=part)
            except ApiError as error:
                # The part broke off, or another node has taken over.
                if error.code not in ("upload_offset", "body_timeout", "unreadable_body"):
                    raise
                await retries.pause(error)
                upload = await call("POST", f"{path}/upload", {"size": size})
                furthest = min(furthest, upload["offset"])


def _size(path: Path) -> int:
    """The size of a file, or of all files in a directory."""
    if not path.is_dir():
        return path.stat().st_size
    entries = (entry.lstat() for entry in path.rglob("*"))
    return sum(about.st_size for about in entries if stat.S_ISREG(about.st_mode))


def _open(content: bytes | Path) -> IO[bytes]:
    if isinstance(content, bytes):
        return io.BytesIO(content)
    if not content.is_dir():
        return content.open("rb")
    with contextlib.ExitStack() as cleanup:
        archive = cleanup.enter_context(tempfile.TemporaryFile())
        with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as tar:
            _pack(tar, content, "")
        cleanup.pop_all()
        return archive


def _pack(tar: tarfile.TarFile, directory: Path, prefix: str) -> None:
    """Entries are sorted and have no times or owners, so equal trees have equal digests."""
    for path in sorted(directory.iterdir()):
        entry, about = tarfile.TarInfo(prefix + path.name), path.lstat()
        if stat.S_ISDIR(about.st_mode):
            entry.type, entry.mode = tarfile.DIRTYPE, 0o755
            tar.addfile(entry)
            _pack(tar, path, f"{entry.name}/")
        elif stat.S_ISREG(about.st_mode):
            entry.size, entry.mode = about.st_size, 0o755 if about.st_mode & stat.S_IXUSR else 0o644
            with path.open("rb") as file:
                tar.addfile(entry, file)
        else:
            raise ValueError(f"{path} is neither a regular file nor a directory: links are not followed")


def _digest(file: IO[bytes]) -> tuple[str, int]:
    digest = hashlib.sha256()
    file.seek(0)
    while part := file.read(1 << 20):
        digest.update(part)
    return digest.hexdigest(), file.tell()


def _read(file: IO[bytes], offset: int, length: int) -> bytes:
    file.seek(offset)
    part = file.read(length)
    if len(part) < length:
        raise OSError(f"{file.name} became shorter during its upload")
    return part
