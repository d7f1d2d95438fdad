"""Uploads that remember what the cluster has, so that a repeated call reads and sends none of its files again."""

import asyncio
import functools
import hashlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from .._file_cache import Stamp
from .._transport import Transport
from .._tree import Tree
from .._uploads import Uploads

_ITEMS_MAX = 10_000

# Uploads some content, and returns its item: the entry in the `files` of a job that names the stored file.
Send = Callable[[], Awaitable[dict[str, Any]]]


class KnownUploads(Uploads):
    def __init__(self, transport: Transport) -> None:
        super().__init__(transport)
        self._items: dict[str, dict[str, Any]] = {}

    def forget(self) -> None:
        """Call it when the cluster has lost a file."""
        self._items.clear()

    def knows(self, key: str) -> bool:
        return key in self._items

    async def upload(self, content: bytes | Path | Tree) -> dict[str, Any]:
        send = functools.partial(super().upload, content)
        if isinstance(content, bytes):
            return await self.once(hashlib.sha256(content).hexdigest(), send)
        if isinstance(content, Tree):
            stamp = await asyncio.to_thread(Stamp.of, content.paths(), "tree")
            return await self.send_if_changed(stamp, send)
        if content.is_file():
            return await self.send_if_changed(Stamp.of([content]), send)
        return await send()

    async def send_if_changed(self, stamp: Stamp, send: Send) -> dict[str, Any]:
        """Sends files, unless they were sent before with this stamp, which is made of their sizes and times.

        Some files can change and keep their stamp, such as one that was written a moment ago. Those are always sent.
        """
        if self.knows(stamp.key) or await asyncio.to_thread(stamp.holds_in_this_process):
            return await self.once(stamp.key, send)
        return await send()

    async def once(self, key: str, send: Send) -> dict[str, Any]:
        """Calls `send` only if the key is new, and returns its item."""
        item = self._items.get(key) or await send()
        if len(self._items) >= _ITEMS_MAX:
            self.forget()
        self._items[key] = item
        return item
