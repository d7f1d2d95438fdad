"""Calls that were submitted: their prints, their results, and a table of both parameters and results."""

import asyncio
import contextlib
import dataclasses
import functools
import itertools
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from typing import Any, Generic, NamedTuple, TypeVar, overload

from .. import _logs
from .._ends import REMOVED
from .._errors import ApiError, CiroError, JobFailed, RemoteError, VerificationError
from .._interrupts import Notice, cancel_by_key, each_async, waiting
from .._jobs import AsyncJob, AsyncJobs, jobs_of
from .._keyed import MapSize, find_map, key_of_repeat
from .._results import AsyncResult
from .._submission import JobId, job_ids
from .._tasks import in_order
from .._transport import log
from . import counts, repeats
from .on_worker._ciro import failure_log, prints
from .options import FunctionOptions, has_one_log, is_compared, saves
from .outcomes import has_failed, is_gone, outcomes_of
from .results.advice import advice_on
from .results.origin import Origin
from .results.remote_errors import printable
from .results.written import Taking

R = TypeVar("R")

# So many jobs of a map are followed at once. The prints of the others come later.
_FOLLOWED = 16
# A result waits this long for the last prints, whose worker may be gone.
_PRINTS_SECS = 10
# The prints of a shorter job are read only after its end, in one request.
_FOLLOW_AFTER_SECS = 0.2


class Group(NamedTuple):
    """An ended job. `outcomes` has the value or the error of each of its calls."""

    job: AsyncJob
    first: int
    outcomes: list[Any]
    duration_ms: int | None

    def values(self, return_exceptions: bool) -> Iterator[Any]:
        for outcome in self.outcomes:
            if isinstance(outcome, CiroError) and not return_exceptions:
                raise outcome
            yield outcome


class Table(list[dict[str, Any]]):
    """A list of rows, which prints in columns."""

    def __repr__(self) -> str:
        names = list(dict.fromkeys(name for row in self for name in row))
        lines = [names, *([_cell(row.get(name)) for name in names] for row in self)]
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        return "\n".join("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)


def _cell(value: object) -> str:
    text = "-" if value is None else f"{value:.6g}" if isinstance(value, float) else " ".join(str(value).split())
    return printable(text if len(text) <= 60 else text[:59] + "…")


def _show(line: str, stream: str | None) -> None:
    """On Windows, a file or a pipe has an encoding that lacks most characters."""
    file = sys.stderr if stream == "stderr" or line.startswith((prints.PREFIX, "--- attempt ")) else sys.stdout
    encoding = getattr(file, "encoding", None) or "utf-8"
    print(line.removeprefix(prints.PREFIX).encode(encoding, "replace").decode(encoding), file=file, flush=True)


def _is_removed(outcome: object) -> bool:
    return isinstance(outcome, JobFailed) and outcome.state == REMOVED


async def _owed_for(job: AsyncJob) -> int | None:
    """None if retention has removed the job."""
    with contextlib.suppress(JobFailed), job._failing_if_removed():
        return int((await job.info())["owed"] or 0)
    return None


def notice_for(wanted: str | JobId | Sequence[JobId], options: FunctionOptions) -> Notice:
    """For the calls that `Client.calls` finds by `wanted`. A key does not tell the ids."""
    if not isinstance(wanted, str):
        ids = job_ids("calls", wanted)
        fetch = code_to_fetch(f"[client.job(it) for it in {ids!r}]", options)
        return Notice(ids, "", fetch, f"[client.job(it).cancel() for it in {ids!r}]")
    # `Client.calls` writes no files.
    fetch = f"the same call after with_options(key={wanted!r})" if options.get("writes") else ""
    return Notice([], wanted, fetch or code_to_fetch(repr(wanted), options), cancel_by_key(wanted))


def code_to_fetch(wanted: str, options: FunctionOptions) -> str:
    needed = [f"{name}={value!r}" for name, value in options.items() if name in ("pickle_results", "max_result_bytes")]
    return f"list(client.calls({', '.join([wanted, *needed])}))"


@dataclasses.dataclass
class Repeater(Generic[R]):
    """What only the function can do for the repeats of its map."""

    # Makes new jobs for the calls at some positions, with a key.
    submit: "Callable[[Sequence[int], str], Awaitable[AsyncCalls[R]]]"
    # Raises an error if an earlier repeat had other items at its positions.
    compare: Callable[[repeats.Repeat], Awaitable[None]]


class AsyncCalls(Generic[R]):
    """The calls of a `map`. They continue without this object, and `key` finds them again."""

    def __init__(
        self,
        jobs: AsyncJobs,
        key: str,
        parameters: list[dict[str, Any]],
        per_job: list[int],
        options: FunctionOptions,
        origin: Origin | None,
        repeater: "Repeater[R] | None" = None,
    ) -> None:
        """`per_job` counts each job's calls."""
        self._repeater = repeater
        self.jobs, self.key, self._origin = jobs, key, origin
        self._parameters, self._per_job, self._options = parameters, per_job, options
        self._followed, self._printed = asyncio.Semaphore(_FOLLOWED), dict[str, dict[object, int]]()
        jobs._use(dataclasses.replace(notice_for(key or jobs, options), ids=[job.id for job in jobs]))
        # The repeats that were read last, each with the positions of its calls.
        self._used: list[tuple[list[int], AsyncCalls[R]]] = []
        self._notice_of_repeat: Notice | None = None
        self._awaited_repeat: AsyncJobs | None = None

    def __len__(self) -> int:
        return len(self._parameters)

    def __aiter__(self) -> AsyncGenerator[R, None]:
        return self.results()

    @overload
    def results(self) -> AsyncGenerator[R, None]: ...
    @overload
    def results(self, *, return_exceptions: bool) -> AsyncGenerator[R | CiroError, None]: ...
    async def results(self, *, return_exceptions: bool = False) -> AsyncGenerator[R | CiroError, None]:
        """The results in the order of the calls. A failure is raised, or with `return_exceptions` yielded."""
        async with contextlib.aclosing(self._each_group(ordered=True)) as groups:
            async for group in groups:
                for value in group.values(return_exceptions):
                    yield value

    @overload
    def as_completed(self) -> AsyncGenerator[tuple[int, R], None]: ...
    @overload
    def as_completed(self, *, return_exceptions: bool) -> AsyncGenerator[tuple[int, R | CiroError], None]: ...
    async def as_completed(self, *, return_exceptions: bool = False) -> AsyncGenerator[tuple[int, R | CiroError], None]:
        """The position and the result of each call, as they finish."""
        async with contextlib.aclosing(self._each_group(ordered=False)) as groups:
            async for group in groups:
                for pair in enumerate(group.values(return_exceptions), group.first):
                    yield pair

    async def repeat_failed(self, *, return_exceptions: bool = False) -> list[Any]:
        """Runs the failed and cancelled calls once more, and returns the results of all calls in their order.

        It uses the results of earlier repeats, also those of another process with the same `key`.
        A call whose job or result is gone runs again. One whose result this client cannot read does not.
        """
        if not self._repeater:
            hint = f"The function's repeat_failed(items, key={self.key!r}) runs the failed ones again."
            raise CiroError("no_function", "these calls were fetched without their function", hint)
        with waiting(self._notice):
            outcomes: list[Any] = [outcome async for outcome in self.results(return_exceptions=True)]
            newest = {place: outcome for place, outcome in enumerate(outcomes) if has_failed(outcome)}
            if key := await self._add_repeats(newest):
                failed = [place for place, outcome in newest.items() if has_failed(outcome)]
                await self._warn_of_checkpoints([newest[place] for place in failed if not is_gone(newest[place])])
                self._note_repeat(key, [])
                await self._take(await self._repeater.submit(failed, key), failed, newest)
        outcomes = [newest.get(place, outcome) for place, outcome in enumerate(outcomes)]
        return list(Group(self.jobs[0], 0, outcomes, None).values(return_exceptions)) if outcomes else []

    async def _warn_of_checkpoints(self, failures: list[RemoteError | JobFailed]) -> None:
        for job_id in [it.job_id for it in failures if saves(self._options) and not _is_removed(it)]:
            with contextlib.suppress(ApiError):
                if (await self.jobs[0]._transport.call("GET", f"/jobs/{job_id}")).get("saved"):
                    advice = f"with_options(resume_from=client.job({job_id!r})) continues from it"
                    log.warning("job %s has a checkpoint, but its repeat starts from the beginning: %s", job_id, advice)

    async def _add_repeats(self, newest: dict[int, Any]) -> str | None:
        """Updates the outcomes of failed calls from the repeats that exist. Returns the next one's key, if any fail."""
        key, self._used = self.key, []
        while failed := [place for place, outcome in newest.items() if has_failed(outcome)]:
            before_retention = [place for place in failed if not (_is_removed(newest[place]) or is_gone(newest[place]))]
            likely = [failed, before_retention] if 0 < len(before_retention) < len(failed) else [failed]
            repeat = await repeats.after(self.jobs[0]._transport, key, len(self), likely)
            key = repeat.jobs.key
            if not repeat.jobs.ids:
                return key
            # The items of removed jobs were not compared, so this repeat may have had others.
            if self._repeater and any(_is_removed(newest.get(place)) for place in repeat.positions):
                await self._repeater.compare(repeat)
            if repeat.positions:
                self._note_repeat(key, repeat.jobs.ids)
                await self._take(await self._calls_of(repeat), repeat.positions, newest)
        return None

    async def _calls_of(self, repeat: repeats.Repeat) -> "AsyncCalls[R]":
        found, total = jobs_of(self.jobs[0]._transport, self.jobs[0]._ends, repeat.jobs), len(repeat.positions)
        jobs = AsyncJobs(found, self.jobs._label, self.jobs._progress, repeat.jobs.key)
        if repeat.size:
            # An interrupted submission has only its first jobs. The other calls stay failed.
            per_job = MapSize(total, repeat.size).counts()[: len(jobs)]
        else:
            per_job = await counts.of_unlabelled_map(jobs, self._options, total)
        parameters = [self._parameters[place] for place in repeat.positions[: sum(per_job)]]
        return AsyncCalls(jobs, repeat.jobs.key, parameters, per_job, self._options, self._origin)

    async def _take(self, repeat: "AsyncCalls[R]", positions: list[int], newest: dict[int, Any]) -> None:
        """A call that has succeeded meanwhile, because its job was retried, keeps that result."""
        self._note_repeat(repeat.key, [job.id for job in repeat.jobs])
        self._awaited_repeat = repeat.jobs
        repeat._origin = repeat._origin and repeat._origin._replace(repeat=len(self._used) + 1)
        async for place, outcome in repeat.as_completed(return_exceptions=True):
            if has_failed(newest.get(positions[place])):
                newest[positions[place]] = outcome
        self._used.append((positions, repeat))
        self._notice_of_repeat = self._awaited_repeat = None

    def _note_repeat(self, key: str, ids: list[str]) -> None:
        """The first map's key fetches all results, but only the repeat has jobs to cancel."""
        fetch = code_to_fetch(repr(self.key), self._options)
        if self._options.get("writes"):
            fetch = f"the function's repeat_failed(items, key={self.key!r})"
        self._notice_of_repeat = Notice(ids, self.key, fetch, cancel_by_key(key))

    def _notice(self) -> Notice:
        return self._notice_of_repeat or self.jobs._notice()

    def _each_group(self, ordered: bool) -> AsyncGenerator[Group, None]:
        return each_async(self._groups(ordered), self._notice, self.jobs._has_unfinished)

    async def table(self) -> Table:
        """A row for each call. The calls of one job share its seconds and its price evenly. It writes no files."""
        with waiting(self._notice):
            return await self._rows()

    async def _rows(self) -> Table:
        groups, table = [group async for group in self._groups(ordered=True, writes=False)], Table()
        owed = [amount async for amount in in_order(_owed_for(group.job) for group in groups)]
        for group, amount in zip(groups, owed, strict=True):
            count = len(group.outcomes)
            seconds = None if group.duration_ms is None else group.duration_ms / 1000 / count
            for place, outcome in enumerate(group.outcomes):
                error = (outcome.detail or outcome.code) if isinstance(outcome, CiroError) else None
                own = {
                    "result": None if error else outcome,
                    "error": error,
                    "seconds": seconds,
                    "price": None if amount is None else (amount + place) // count,
                }
                given = self._parameters[group.first + place].items()
                table.append({**{f"{name}_" if name in own else name: value for name, value in given}, **own})
        return table

    async def cancel(self) -> None:
        """Cancels the calls that have not ended, also those of a running `repeat_failed`."""
        await self.jobs.cancel()
        # The key alone does not lead to a repeat of version 0.5.0, or to those after it.
        if self._awaited_repeat:
            await self._awaited_repeat.cancel()

    async def _only_group(self) -> Group:
        return [group async for group in self._groups(ordered=True)].pop()

    async def _groups(self, ordered: bool, writes: bool = True) -> AsyncGenerator[Group, None]:
        """A large result is downloaded only when its turn has come."""
        places = {job.id: place for place, job in enumerate(self.jobs)}
        firsts = [0, *itertools.accumulate(self._per_job)]
        # The prints of a checked or compared job are hidden until it has ended.
        is_live = self._options.get("prints", True) and not is_compared(self._options)
        followers = {job.id: asyncio.create_task(self._follow(job)) for job in self.jobs if is_live}
        try:
            async with contextlib.aclosing(self._ends(ordered, followers)) as ends:
                done = 0
                async for job, result in ends:
                    await self.jobs._note([result], done := done + 1)
                    place, origin = places[job.id], await self._origin_for(writes)
                    yield await self._read(job, firsts[place], self._per_job[place], result, origin)
        finally:
            for task in followers.values():
                task.cancel()
            await asyncio.gather(*followers.values(), return_exceptions=True)

    async def _ends(
        self, ordered: bool, followers: "dict[str, asyncio.Task[None]]"
    ) -> AsyncGenerator[tuple[AsyncJob, AsyncResult | JobFailed], None]:
        if not ordered:
            async with contextlib.aclosing(self.jobs.as_completed()) as jobs:
                async for job in jobs:
                    yield await self._end(job, followers.get(job.id))
            return
        ends = in_order(self._end(job, followers.get(job.id)) for job in self.jobs)
        with self.jobs._bar() as bar:
            async with contextlib.aclosing(ends):
                async for end in ends:
                    bar.update()
                    yield end

    async def _end(
        self, job: AsyncJob, follower: "asyncio.Task[None] | None"
    ) -> tuple[AsyncJob, AsyncResult | JobFailed]:
        result: AsyncResult | JobFailed
        try:
            result = await job.result()
        except JobFailed as failure:
            result = failure
        is_first = isinstance(result, AsyncResult) and result.attempt == 1 and not is_compared(self._options)
        is_silent = is_first and isinstance(result, AsyncResult) and result._has_empty_log
        if follower and (is_silent or job.id not in self._printed):
            follower.cancel()
            follower = None
        if self._options.get("prints", True) and not is_silent:
            read = _logs.of_first_attempt if is_first else functools.partial(_logs.lines, follow=False)
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(follower or self._print(job, read), _PRINTS_SECS)
        return job, result

    async def _follow(self, job: AsyncJob) -> None:
        await asyncio.sleep(_FOLLOW_AFTER_SECS)
        async with self._followed:
            await self._print(job, functools.partial(_logs.lines, follow=True))

    async def _print(self, job: AsyncJob, read: Callable[..., AsyncGenerator[str, None]]) -> None:
        # Nothing is known about the options of fetched calls.
        streams = (None,) if has_one_log(self._options) or not self._origin else ("stdout", "stderr")
        counts = self._printed.setdefault(job.id, {})
        await asyncio.gather(*(self._print_stream(read(job._transport, job.id, it), it, counts) for it in streams))

    async def _print_stream(
        self, lines: AsyncGenerator[str, None], stream: str | None, shown: dict[object, int]
    ) -> None:
        """Skips the lines that an earlier wait has shown, and the tracebacks that the results have too."""
        number = 0
        with contextlib.suppress(CiroError):
            async with contextlib.aclosing(lines):
                async for line in lines:
                    if (number := number + 1) > shown.get(stream, 0):
                        shown[stream] = number
                        # The last print may lack its line end.
                        printed, prefix, _ = line.partition(failure_log.PREFIX)
                        if printed or not prefix:
                            _show(printable(printed), stream)

    async def _origin_for(self, writes: bool) -> Origin | None:
        """It asks again for each job, because a repeat may begin while the results are read."""
        if not self._origin or not self._origin.writes:
            return self._origin
        if not writes:
            return self._origin._replace(taking=Taking.NONE)
        is_repeated = self._used or (await find_map(self.jobs[0]._transport, key_of_repeat(self.key))).ids
        return self._origin._replace(taking=Taking.NEW) if is_repeated else self._origin

    async def _read(
        self, job: AsyncJob, first: int, count: int, result: AsyncResult | JobFailed, origin: Origin | None
    ) -> Group:
        if isinstance(result, JobFailed):
            result.hint = f"{advice_on(result.code)} {result.hint}".strip()
            return Group(job, first, [result] * count, None)
        try:
            with job._failing_if_removed():
                outcomes = await outcomes_of(job, result, count, self._options, origin)
        except (VerificationError, JobFailed) as error:
            outcomes = [error] * count
        except ApiError as error:
            if not is_gone(error):
                raise
            error.hint = "Call the function again. For a map, its repeat_failed(items, key=…) runs only such calls."
            outcomes = [error] * count
        for place, outcome in enumerate(outcomes, first):
            if isinstance(outcome, RemoteError) and outcome.code == "crash":
                given = ", ".join(f"{name}={_cell(repr(value))}" for name, value in self._parameters[place].items())
                outcome.detail = outcome.traceback = f"call {place} ({given}): {outcome.detail}"
        return Group(job, first, outcomes, result.duration_ms)


class AsyncCall(Generic[R]):
    """One call. It continues without this object."""

    def __init__(self, calls: AsyncCalls[R]) -> None:
        self.job, self.key, self._calls = calls.jobs[0], calls.key, calls

    async def result(self, timeout: float | None = None) -> R:
        """Raises the function's exception, or JobFailed. After TimeoutError the call continues."""

        async def value() -> R:
            return [value async for value in self._calls.results()].pop()

        with waiting(self._calls._notice):
            reading = asyncio.create_task(value())
            try:
                await self.job.wait(timeout)
                return await reading
            finally:
                reading.cancel()
                await asyncio.gather(reading, return_exceptions=True)

    async def cancel(self) -> None:
        await self.job.cancel()
