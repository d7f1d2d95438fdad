"""The calls that another process has submitted, with the results of their repeats in the places of the failed ones."""

import contextlib
from collections.abc import AsyncGenerator
from typing import Any

from .._ends import Ends
from .._jobs import AsyncJob, AsyncJobs, jobs_of
from .._keyed import Keyed, error_if_incomplete, size_of
from .._transport import Transport
from . import counts, repeats
from .calls import AsyncCalls, Group, Table
from .options import FunctionOptions
from .outcomes import has_failed


async def fetched_by_key(transport: Transport, ends: Ends, found: Keyed, options: FunctionOptions) -> AsyncCalls[Any]:
    """Waits for the jobs."""
    size = await size_of(transport, found)
    if incomplete := error_if_incomplete(found, size):
        raise incomplete
    jobs = AsyncJobs(jobs_of(transport, ends, found), "calls", None, found.key)
    await jobs.wait()
    if size:
        return _fetched(jobs, size.counts(), options)
    total = await repeats.total_of(transport, found.key)
    return _fetched(jobs, await counts.of_unlabelled_map(jobs, options, total), options)


async def fetched_by_jobs(given: list[AsyncJob], options: FunctionOptions) -> AsyncCalls[Any]:
    """Waits for the jobs."""
    jobs = AsyncJobs(given, "calls", None)
    await jobs.wait()
    return _fetched(jobs, await counts.of_any_jobs(jobs, options), options)


def _fetched(jobs: AsyncJobs, per_job: list[int], options: FunctionOptions) -> AsyncCalls[Any]:
    return _Fetched(jobs, jobs._key, [{}] * sum(per_job), per_job, {"prints": False, **options}, None)


class _Fetched(AsyncCalls[Any]):
    async def _rows(self) -> Table:
        """A repeated call has the seconds of its last job, and the price of all its jobs."""
        table = await super()._rows()
        for failed, repeat in self._used:
            for place, row in zip(failed, await repeat._rows(), strict=False):
                prices = [table[place]["price"], row["price"]]
                table[place].update(seconds=row["seconds"], price=None if None in prices else sum(prices))
        return table

    async def _groups(self, ordered: bool, writes: bool = True) -> AsyncGenerator[Group, None]:
        """Only a map with a failure can have repeats. The others are read once."""
        newest: dict[int, Any] | None = None
        async with contextlib.aclosing(super()._groups(ordered, writes)) as groups:
            async for group in groups:
                if self.key and any(map(has_failed, group.outcomes)):
                    newest = newest or await self._newest_of_failed()
                    outcomes = [newest.get(place, it) for place, it in enumerate(group.outcomes, group.first)]
                    group = group._replace(outcomes=outcomes)
                yield group

    async def _newest_of_failed(self) -> dict[int, Any]:
        """The last outcome of each call that has failed in the first map."""
        newest = {
            place: outcome
            async for group in super()._groups(ordered=True)
            for place, outcome in enumerate(group.outcomes, group.first)
            if has_failed(outcome)
        }
        await self._add_repeats(newest)
        return newest
