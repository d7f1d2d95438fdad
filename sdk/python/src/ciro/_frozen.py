"""Breaks the requests to a node that has frozen, so that they turn to another one.

A slow link delays the answers of all nodes. So a silent node is asked for a sign of life, and counts as frozen only if
another node has answered the same question much sooner. Otherwise its requests keep their own time limits.
"""

import asyncio
import contextlib
import dataclasses
import time
import weakref
from collections.abc import Awaitable, Callable

import aiohttp

from ._settings import Node

# The silence after which a node is asked, and its head start before the other nodes.
_QUIET_SECS = 3
_HEAD_START_SECS = 2

# After the answer of another node, it has this time more, and this multiple of that node's time.
_MARGIN_SECS = 3
_MARGIN_FACTOR = 4

# Returns the status of a GET of this path, or None if the connection has failed.
Probe = Callable[[Node, str], Awaitable[int | None]]


@dataclasses.dataclass
class _Watched:
    """What waits for one node."""

    node: Node
    heard_at: float
    requests: "set[asyncio.Future[aiohttp.ClientResponse]]" = dataclasses.field(default_factory=set)
    responses: "weakref.WeakSet[aiohttp.ClientResponse]" = dataclasses.field(default_factory=weakref.WeakSet)

    def is_awaited(self) -> bool:
        return bool(self.requests) or any(not response.closed for response in self.responses)


class FreezeWatch:
    def __init__(self, probe: Probe) -> None:
        self._probe = probe
        self._watched: dict[str, _Watched] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def send(
        self, request: Awaitable[aiohttp.ClientResponse], node: Node, nodes: list[Node]
    ) -> aiohttp.ClientResponse:
        """If the node freezes, this fails as a broken connection does, and so does a read of the answer's body."""
        if len(nodes) == 1:
            return await request
        if not (watched := self._watched.get(node.name)):
            watched = self._watched[node.name] = _Watched(node, time.monotonic())
            task = asyncio.create_task(self._watch(watched, [it for it in nodes if it is not node]))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.remove)
        sent = asyncio.ensure_future(request)
        watched.requests.add(sent)
        try:
            await asyncio.wait([sent])
        except BaseException:
            sent.cancel()
            sent.add_done_callback(_discard)
            raise
        finally:
            watched.requests.remove(sent)
        if sent.cancelled():
            raise aiohttp.ClientConnectionError("it does not answer, although another node does")
        watched.responses.add(sent.result())
        watched.heard_at = time.monotonic()
        return sent.result()

    async def _watch(self, watched: _Watched, others: list[Node]) -> None:
        try:
            while True:
                while (left := watched.heard_at + _QUIET_SECS - time.monotonic()) > 0:
                    await asyncio.sleep(left)
                if not watched.is_awaited():
                    return
                heard_at = watched.heard_at
                if await self._is_frozen(watched.node, others) and watched.heard_at == heard_at:
                    for request in watched.requests:
                        request.cancel()
                    for response in list(watched.responses):
                        response.close()
                watched.heard_at = time.monotonic()
        finally:
            del self._watched[watched.node.name]

    async def _is_frozen(self, node: Node, others: list[Node]) -> bool:
        """A refused connection is an answer too: a node that stops still finishes its requests."""
        own = asyncio.ensure_future(self._probe(node, "/health/live"))
        probes = {own}
        try:
            await asyncio.wait(probes, timeout=_HEAD_START_SECS)
            if own.done():
                return False
            begun = time.monotonic()
            probes |= {asyncio.ensure_future(self._probe(other, "/health/ready")) for other in others}
            while not own.done():
                ended, probes = await asyncio.wait(probes, return_when=asyncio.FIRST_COMPLETED)
                if any(probe.result() == 200 for probe in ended):
                    await asyncio.wait([own], timeout=_MARGIN_SECS + _MARGIN_FACTOR * (time.monotonic() - begun))
                    break
            return not own.done()
        finally:
            for probe in probes:
                probe.cancel()
            await asyncio.gather(*probes, return_exceptions=True)


def _discard(sent: "asyncio.Future[aiohttp.ClientResponse]") -> None:
    with contextlib.suppress(Exception, asyncio.CancelledError):
        sent.result().close()
