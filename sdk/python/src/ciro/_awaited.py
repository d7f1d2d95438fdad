"""Submissions whose answer goes on after the job's id, and ends with its result.

Invariant: the job depends only on the answer's first line. Without the second one, the client waits by the job's id.
"""

import contextlib
import json
from collections.abc import Mapping
from typing import Any

import aiohttp

from ._transport import BROKEN, Transport

# A longer job gains little from one request less, and a node that has lost its leader is left after this time.
_PREFERENCE = "await-result=10"

# Each one needs a connection of its own. Further jobs share the stream of events.
_AT_ONCE = 16


class Answer:
    """The answer to the submission of one job. It counts towards the limit from `post` until `close`."""

    def __init__(self, transport: Transport, under_way: "set[Answer]") -> None:
        self._transport, self._under_way = transport, under_way
        self._response: aiohttp.ClientResponse | None = None
        self._rest = b""

    def has_room(self) -> bool:
        return len(self._under_way) < _AT_ONCE

    async def post(self, path: str, body: bytes, headers: Mapping[str, str]) -> Any:
        """Returns the usual answer."""
        self._under_way.add(self)
        headers = {**headers, "Prefer": f"{_PREFERENCE}, return=minimal"}
        try:
            return await self._transport.call("POST", path, body=body, headers=headers, read=self._read_first_line)
        except BaseException:
            self.close()
            raise

    async def last_line(self) -> dict[str, Any]:
        """Empty if the connection broke."""
        with contextlib.closing(self), contextlib.suppress(ValueError):
            if self._response:
                line = dict(json.loads(self._rest + await self._read_rest(self._response)))
                self._transport.note_session(line["session"], line["applied_index"])
                return line
        return {}

    async def _read_rest(self, response: aiohttp.ClientResponse) -> bytes:
        try:
            return await response.content.read()
        except BROKEN:
            self._transport.leave(response)
            return b""

    def close(self) -> None:
        self._under_way.discard(self)
        self._release()

    async def _read_first_line(self, response: aiohttp.ClientResponse) -> bytes:
        self._release()
        self._response, self._rest, parts, line_end = response, b"", [], b""
        while not line_end and (part := await response.content.readany()):
            start, line_end, self._rest = part.partition(b"\n")
            parts.append(start)
        return b"".join(parts)

    def _release(self) -> None:
        if self._response:
            self._response.release()
