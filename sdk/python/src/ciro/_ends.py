"""Waits for the ends of any number of jobs over one stream of events.

Invariants

* The stream is open before a job's state is read, and continues at its last event on any node. So no end is missed.
* After a gap in the stream, the state of every awaited job is read again.
* The stream is open only while jobs are awaited or submitted, and for a moment after that.
"""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, NamedTuple

import aiohttp

from ._awaited import Answer
from ._errors import CiroError, Unreachable
from ._tasks import in_order
from ._transport import BROKEN, Retries, Transport
from ._wait_reasons import WaitReasons

# The state of a map's job that retention has removed. No node reports it.
REMOVED = "removed"
FINAL = frozenset({"completed", "failed", "cancelled", REMOVED})

_LINGER_SECS = 5


class End(NamedTuple):
    state: str
    # A node that has applied this index of the log knows of the end.
    log_index: int
    # As `GET /jobs/{id}/result` has it, if it came with the end.
    result: Any = None


class _Wait(NamedTuple):
    end: "asyncio.Future[End]"
    # The job had not ended at this index of the log. An earlier end was undone by a retry.
    open_at: int


def _closed() -> CiroError:
    return CiroError("closed", "the client is closed")


def _fail(end: "asyncio.Future[End]", error: BaseException) -> None:
    end.set_exception(error)
    # Nobody may wait for it any more, which asyncio would report.
    end.exception()


class Ends:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self.reasons = WaitReasons(transport)
        self._awaited: dict[str, _Wait] = {}
        # Ends of jobs that a submission or a read under way may still name.
        self._early: dict[str, End] = {}
        self._listeners = 0
        self._stream: asyncio.Task[None] | None = None
        self._opened = asyncio.Event()
        self._position: int | None = None
        self._gaps = 0
        self._closing: asyncio.TimerHandle | None = None
        self._answers: set[Answer] = set()
        self._readers: set[asyncio.Task[End]] = set()

    async def close(self) -> None:
        tasks = [task for task in (self._stream, *self._readers) if task]
        self._stop(_closed())
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def answer(self) -> Answer | None:
        """For a submission that begins now, and whose caller waits for the result. None if too many do."""
        answer = Answer(self._transport, self._answers)
        return answer if answer.has_room() else None

    def read_by(self, reader: Coroutine[Any, Any, End]) -> "asyncio.Future[End]":
        """The end that a coroutine finds. It runs until then, or until the client is closed."""
        end: asyncio.Future[End] = asyncio.get_running_loop().create_future()

        def finish(task: "asyncio.Task[End]") -> None:
            self._readers.remove(task)
            if error := _closed() if task.cancelled() else task.exception():
                _fail(end, error)
            else:
                end.set_result(task.result())

        task = asyncio.create_task(reader)
        self._readers.add(task)
        task.add_done_callback(finish)
        return end

    async def of(self, job_id: str) -> "asyncio.Future[End]":
        if job_id in self._awaited:
            return self._awaited[job_id].end
        while True:
            async with self.listening() as is_unbroken:
                job = await self._read(job_id)
                if is_unbroken() or job["state"] in FINAL:
                    return self.expect(job_id, job["state"], job["applied_index"])

    @contextlib.asynccontextmanager
    async def listening(self) -> AsyncIterator[Callable[[], bool]]:
        """Within this, states may be read for `expect`. Yields a check that no event was missed since."""
        self._listeners += 1
        try:
            if self._stream is None:
                self._position, self._opened = None, asyncio.Event()
                self._stream = asyncio.create_task(self._follow(self._opened))
            stream, gaps = self._stream, self._gaps
            await self._opened.wait()
            if stream.done() and not stream.cancelled():
                stream.result()
            yield lambda: self._gaps == gaps
        finally:
            self._listeners -= 1
            if not self._listeners:
                self._early.clear()
            self._close_if_unused()

    def expect(self, job_id: str, state: str, log_index: int) -> "asyncio.Future[End]":
        """The end of a job that had this state at this index of the log."""
        end: asyncio.Future[End] = asyncio.get_running_loop().create_future()
        if state in FINAL:
            end.set_result(End(state, log_index))
            return end
        end = self._awaited.setdefault(job_id, _Wait(end, log_index)).end
        if early := self._early.get(job_id):
            self._on_end(job_id, early)
        return end

    async def _read(self, job_id: str) -> Any:
        return await self._transport.call("GET", f"/jobs/{job_id}/status", {"consistency": "linearizable"})

    def _on_end(self, job_id: str, end: End) -> None:
        if self._listeners:
            self._early[job_id] = end
        if job_id in self._awaited and self._awaited[job_id].open_at < end.log_index:
            self._awaited.pop(job_id).end.set_result(end)
            self._close_if_unused()

    def _close_if_unused(self) -> None:
        def close() -> None:
            if not self._awaited and not self._listeners:
                self._stop(CiroError("closed", "the stream of events is closed"))

        if self._stream and not self._awaited and not self._listeners:
            if self._closing:
                self._closing.cancel()
            self._closing = asyncio.get_running_loop().call_later(_LINGER_SECS, close)

    def _stop(self, error: Exception) -> None:
        """Ends the stream, and all waits with this error."""
        if self._stream and self._stream is not asyncio.current_task():
            self._stream.cancel()
        self._stream, self._gaps = None, self._gaps + 1
        self._opened.set()
        awaited, self._awaited = self._awaited, {}
        for end, _ in awaited.values():
            _fail(end, error)

    async def _follow(self, opened: asyncio.Event) -> None:
        retries = Retries(self._transport.patience)
        try:
            while True:
                query = {} if self._position is None else {"after": self._position}
                async with await self._transport.open("/events", query) as response:
                    with contextlib.suppress(*BROKEN):
                        await self._read_events(response, retries)
                self._transport.leave(response)
                await retries.pause(Unreachable("unreachable", "the stream of events ends again and again"))
        except Exception as error:
            is_first = not opened.is_set()
            self._stop(error)
            if is_first:
                raise

    async def _read_events(self, response: aiohttp.ClientResponse, retries: Retries) -> None:
        rest, name = b"", b""
        async for chunk in response.content.iter_any():
            retries.note_progress()
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                if line.startswith(b"event:"):
                    name = line[6:].strip()
                elif line.startswith(b"data:") and name == b"gap":
                    await self._on_gap(json.loads(line[5:])["first_available"] - 1)
                elif line.startswith(b"data:"):
                    self._on_event(name, json.loads(line[5:]))

    def _on_event(self, name: bytes, event: Any) -> None:
        if name == b"start":
            self._position = event["after"]
            self._opened.set()
        elif "seq" in event:
            self._position = event["seq"]
        if name == b"job" and event["state"] in FINAL:
            self._on_end(event["job_id"], End(event["state"], event["index"]))

    async def _on_gap(self, position: int) -> None:
        self._gaps += 1
        async for job in in_order(self._read(job_id) for job_id in list(self._awaited)):
            if job["state"] in FINAL:
                self._on_end(job["id"], End(job["state"], job["applied_index"]))
        self._position = position
