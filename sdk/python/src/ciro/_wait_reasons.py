"""Tells a caller why the jobs that it waits for do not start.

Invariants

* However many jobs a client awaits, it asks about at most three of them in each period.
* Each reason is told once, until the client has stopped waiting and then waits for other jobs.
"""

import asyncio
import contextlib
import re
import time
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from ._amounts import currency_of
from ._errors import CiroError
from ._functions.results.remote_errors import printable
from ._transport import Transport, log

# So often, a few of the jobs are asked why they wait.
_EXPLAIN_SECS = 10

# In the sentences of these reasons, each whole number is an amount or a factor.
_ABOUT_AMOUNTS = ("price_too_low", "balance_low", "awaits_cheaper_worker")
_AMOUNT = re.compile(r"(?<= )[0-9]+(?=[ ,;]|$)(?! times )")


async def detail_of(explanation: dict[str, Any], transport: Transport) -> str:
    """The sentence of an explanation, with its amounts in the cluster's currency."""
    detail = printable(explanation["detail"])
    if explanation["reason"] not in _ABOUT_AMOUNTS:
        return detail
    currency = await currency_of(transport)
    return _AMOUNT.sub(lambda number: currency.text(int(number[0])), detail)


class Awaited(Protocol):
    id: str

    def _has_ended(self) -> bool: ...


class WaitReasons:
    """Watches all waits of one client."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._waits: dict[object, Sequence[Awaited]] = {}
        self._task: asyncio.Task[None] | None = None
        self._group: object = None
        self._told = set[str]()
        self._due = 0.0
        self._turn = 0

    @contextlib.contextmanager
    def watching(self, jobs: Sequence[Awaited], group: object) -> Iterator[None]:
        """`group` stands for the job or its map. Successive waits for one group count as one wait."""
        if not self._waits:
            if group is not self._group:
                self._group, self._told, self._due = group, set(), time.monotonic() + _EXPLAIN_SECS
            self._task = asyncio.create_task(self._explain())
        wait = object()
        self._waits[wait] = jobs
        try:
            yield
        finally:
            del self._waits[wait]
            if self._task and not self._waits:
                self._task.cancel()

    async def _explain(self) -> None:
        """Asks the first and the last unfinished job, and the others in turn."""
        while True:
            await asyncio.sleep(self._due - time.monotonic())
            self._due = time.monotonic() + _EXPLAIN_SECS
            self._turn += 1
            left = [job.id for jobs in self._waits.values() for job in jobs if not job._has_ended()]
            for job_id in dict.fromkeys([left[0], left[-1], left[self._turn % len(left)]] if left else []):
                with contextlib.suppress(CiroError):
                    await self._tell(job_id)

    async def _tell(self, job_id: str) -> None:
        explanation = await self._transport.call("GET", f"/jobs/{job_id}/explain")
        if explanation["state"] == "pending" and explanation["reason"] not in self._told:
            log.warning("job %s waits: %s", job_id, await detail_of(explanation, self._transport))
            self._told.add(explanation["reason"])
