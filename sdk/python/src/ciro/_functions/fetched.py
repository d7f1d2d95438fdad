"""The calls that another process has submitted, with the results of their repeats in the places of the failed ones."""

import contextlib
from collections.abc import AsyncGenerator
from typing import Any

from .._errors import CiroError
from .._jobs import AsyncJobs
from . import repeats
from .calls import AsyncCalls, Group, Table, count_and_size, failed_in
from .options import FunctionOptions


async def fetched(jobs: AsyncJobs, key: str, options: FunctionOptions) -> AsyncCalls[Any]:
    """Waits for the jobs, since only results say how many calls there are."""
    await jobs.wait()
    mark = (await repeats.first_after(jobs[0]._transport, key)).mark if key else None
    count, size = await count_and_size(jobs, options, mark.total if mark else None)
    return _Fetched(jobs, key, [{}] * count, size, {"prints": False, **options}, None)


class _Fetched(AsyncCalls[Any]):
    async def _rows(self) -> Table:
        """A repeated call has the seconds of its last run, and the price of all runs."""
        table = await super()._rows()
        for failed, repeat in self._used:
            for place, row in zip(failed, await repeat._rows(), strict=False):
                table[place].update(seconds=row["seconds"], price=table[place]["price"] + row["price"])
        return table

    async def _groups(self, ordered: bool) -> AsyncGenerator[Group, None]:
        """Only a map with a failure can have repeats. The others are read once."""
        newest: dict[int, Any] | None = None
        async with contextlib.aclosing(super()._groups(ordered)) as groups:
            async for group in groups:
                if self.key and failed_in(group.outcomes):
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
            if isinstance(outcome, CiroError)
        }
        await self._add_repeats(newest)
        return newest
