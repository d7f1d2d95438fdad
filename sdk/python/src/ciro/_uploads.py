"""Uploads of bytes, files and directories. They skip what the cluster has, and continue after a break.

At most one part of each upload is in memory.
"""

import asyncio
import contextlib
import hashlib
import io
import tempfile
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

from ._errors import ApiError, Unreachable
from ._progress import tqdm
from ._transport import Retries, Transport
from ._tree import Tree

# A part is halved down to the least while a proxy refuses it.
_PART_BYTES = 4 << 20
_PART_BYTES_MIN = 64 << 10

# The node answers after this time while it still copies the file to the others.
_WAIT_SECS = 20

# A smaller file is read in about the time of a question for the limit.
_ASK_ABOVE = 16 << 20

# Most bytes from a pipe, so that an endless one does not fill the disk.
_SPOOLED_MAX = 2 << 30


class Uploads:
    def __init__(self, transport: Transport) -> None:
        self._transport, self._part_bytes = transport, _PART_BYTES
        # Uploads of the same bytes take turns.
        self._turns: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()

    async def upload(self, content: bytes | Path | Tree) -> dict[str, Any]:
        """Returns `sha256` and `size`. A tree becomes a tar archive."""
        if isinstance(content, Tree):
            await self._check_size(content.size)
        return await self.upload_file(await asyncio.to_thread(seekable, content))

    async def upload_file(self, file: IO[bytes]) -> dict[str, Any]:
        """Uploads an open file, and closes it."""
        with file:
            await self._check_size(file.seek(0, io.SEEK_END))
            sha256, size = await asyncio.to_thread(digest_of, file)
            turn = self._turns.setdefault(sha256, asyncio.Lock())
            async with turn:
                await self._send(file, sha256, size)
        return {"sha256": sha256, "size": size}

    async def upload_known(self, opened: Callable[[], IO[bytes]], sha256: str, size: int) -> None:
        """Opens the file only if the cluster lacks it."""
        if not (await self._transport.call("POST", f"/files/{sha256}/upload", {"size": size}))["stored"]:
            with await asyncio.to_thread(opened) as file:
                await self._send(file, sha256, size)

    async def _check_size(self, size: int) -> None:
        """Refuses what is too large for the cluster, before all of it is packed and read for its digest."""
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
        if size <= _ASK_ABOVE:
            return await self.send_parts(file, sha256, size, lambda _: None)
        with tqdm(total=size, desc="uploading", unit="B", unit_scale=True, delay=1, leave=False, disable=None) as bar:
            return await self.send_parts(file, sha256, size, bar.update)

    async def send_parts(self, file: IO[bytes], sha256: str, size: int, advance: Callable[[int], object]) -> None:
        """Shows no progress itself: `advance` gets the bytes that have arrived since its last call."""
        call, path, retries = self._transport.call, f"/files/{sha256}", Retries(self._transport.patience)
        upload, furthest = await call("POST", f"{path}/upload", {"size": size}), 0
        while not upload["stored"]:
            offset = upload["offset"]
            if offset > furthest:
                advance(offset - furthest)
                furthest = offset
                retries.note_progress()
            part = await asyncio.to_thread(_read, file, offset, min(self._part_bytes, size - offset))
            try:
                query = {"size": size, "offset": offset, "wait_secs": _WAIT_SECS}
                upload = await call("PUT", path, query, body=part, repeats_breaks=False)
            except Unreachable as error:
                # The node keeps what has arrived. A proxy that passes on only whole requests needs smaller parts.
                await retries.pause(error)
                upload = await call("POST", f"{path}/upload", {"size": size})
                if not upload["stored"] and upload["offset"] <= offset:
                    self._part_bytes = max(self._part_bytes // 2, _PART_BYTES_MIN)
            except ApiError as error:
                if (error.status, error.code) == (413, "unexpected_answer") and len(part) > _PART_BYTES_MIN:
                    self._part_bytes = len(part) // 2
                    continue
                # The part broke off, or another node has taken over.
                if error.code not in ("upload_offset", "body_timeout", "unreadable_body"):
                    raise
                await retries.pause(error)
                upload = await call("POST", f"{path}/upload", {"size": size})


def seekable(content: bytes | Path | Tree) -> IO[bytes]:
    """Opens the content so that it can be read twice. A tree or a pipe goes into a temporary file. Blocks."""
    if isinstance(content, bytes):
        return io.BytesIO(content)
    if isinstance(content, Path) and content.is_file():
        return content.open("rb")
    with contextlib.ExitStack() as cleanup:
        copy = cleanup.enter_context(tempfile.TemporaryFile())
        if isinstance(content, Tree):
            content.pack(copy)
        else:
            _spool(content, copy)
        copy.seek(0)
        cleanup.pop_all()
        return copy


def _spool(path: Path, copy: IO[bytes]) -> None:
    with path.open("rb") as pipe:
        while copy.write(pipe.read(1 << 20)):
            if copy.tell() > _SPOOLED_MAX:
                raise OSError(f"{path} gives more than {_SPOOLED_MAX} bytes: save it as a file")


def digest_of(file: IO[bytes]) -> tuple[str, int]:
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
