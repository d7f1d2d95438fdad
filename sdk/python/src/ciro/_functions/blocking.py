"""The blocking twins of functions and calls."""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator
from typing import Any, Generic, overload

from .._blocking import Client, Job, Jobs
from .._errors import CiroError, without_our_frames
from .._interrupts import each, waiting
from .calls import AsyncCall, AsyncCalls, Group, Table
from .function import Arguments, P, R, Wrapper, arguments_of
from .options import FunctionOptions


class Call(Generic[R]):
    """One call, with its `job` and its `key`. It continues without this object."""

    def __init__(self, client: Client, twin: AsyncCall[R]) -> None:
        self.job, self.key, self._loop, self._twin = Job(client, twin.job), twin.key, client._loop, twin

    @without_our_frames
    def result(self, timeout: float | None = None) -> R:
        """Raises the function's exception, or JobFailed. After TimeoutError the call continues."""
        with waiting(self._twin._calls._notice):
            return self._loop.run(self._twin.result(timeout))

    def cancel(self) -> None:
        """Does nothing if the call has ended."""
        self.job.cancel()


class Calls(Generic[R]):
    """The calls of a `map`. They continue without this object, and `key` finds them again."""

    def __init__(self, client: Client, twin: AsyncCalls[R]) -> None:
        self.jobs, self.key, self._loop, self._twin = Jobs(client, twin.jobs), twin.key, client._loop, twin

    def __len__(self) -> int:
        return len(self._twin)

    def __iter__(self) -> Iterator[R]:
        return self.results()

    @overload
    def results(self) -> Iterator[R]: ...
    @overload
    def results(self, *, return_exceptions: bool) -> Iterator[R | CiroError]: ...
    def results(self, *, return_exceptions: bool = False) -> Iterator[R | CiroError]:
        """The results in the order of the calls. A failure is raised, or with `return_exceptions` yielded."""
        with without_our_frames:
            for group in self._each_group(ordered=True):
                yield from group.values(return_exceptions)

    @overload
    def as_completed(self) -> Iterator[tuple[int, R]]: ...
    @overload
    def as_completed(self, *, return_exceptions: bool) -> Iterator[tuple[int, R | CiroError]]: ...
    def as_completed(self, *, return_exceptions: bool = False) -> Iterator[tuple[int, R | CiroError]]:
        """The position and the result of each call, as they finish."""
        with without_our_frames:
            for group in self._each_group(ordered=False):
                yield from enumerate(group.values(return_exceptions), group.first)

    @without_our_frames
    def repeat_failed(self, *, return_exceptions: bool = False) -> list[Any]:
        """Runs the failed and cancelled calls once more, and returns all results. See `AsyncCalls.repeat_failed`."""
        with waiting(self._twin._notice):
            return self._loop.run(self._twin.repeat_failed(return_exceptions=return_exceptions))

    def table(self) -> Table:
        """A row for each call. The calls of one job share its seconds and its price evenly. It writes no files."""
        with waiting(self._twin._notice):
            return self._loop.run(self._twin.table())

    def cancel(self) -> None:
        """Cancels the calls that have not ended, also those of a running `repeat_failed`."""
        self._loop.run(self._twin.cancel())

    def _each_group(self, ordered: bool) -> Iterator[Group]:
        twin = self._twin
        return each(self._loop.iterate(twin._groups(ordered)), twin._notice, twin.jobs._has_unfinished)


class Function(Wrapper[P, R]):
    """A function that `Client.function` has decorated. A plain call runs it here."""

    def __init__(self, client: Client, function: Callable[P, R], options: FunctionOptions) -> None:
        super().__init__(client._twin._launcher, function, options)
        self._client = client

    @without_our_frames
    def remote(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function on a worker, shows what it prints, and returns its result or raises its exception."""
        return self._call((args, kwargs), is_awaited=True).result()

    @without_our_frames
    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        """Returns when the cluster has the call on disk."""
        return self._call((args, kwargs), is_awaited=False)

    @without_our_frames
    def map(
        self,
        items: Iterable[Any],
        *,
        key: str | None = None,
        batch: int | None = None,
        budget: int | str | None = None,
        progress: bool | None = None,
    ) -> Calls[R]:
        """Submits a call for each item. See `AsyncFunction.map`."""
        return Calls(self._client, self._run(self._start(arguments_of(items), key, batch, budget, progress)))

    @without_our_frames
    def repeat_failed(
        self,
        items: Iterable[Any],
        *,
        key: str,
        batch: int | None = None,
        budget: int | str | None = None,
        return_exceptions: bool = False,
    ) -> list[Any]:
        """Runs the failed calls of the map with this key once more. See `AsyncFunction.repeat_failed`."""
        found = self._run(self._start(arguments_of(items), key, batch, budget, None, only_finds=True))
        return Calls(self._client, found).repeat_failed(return_exceptions=return_exceptions)

    def _call(self, arguments: Arguments, is_awaited: bool) -> Call[R]:
        calls = self._run(self._start([arguments], is_single_call=True, is_awaited=is_awaited))
        return Call(self._client, AsyncCall(calls))

    def _run(self, submission: Coroutine[Any, Any, AsyncCalls[R]]) -> AsyncCalls[R]:
        """After Ctrl-C, it waits until the submission has named its jobs, and passes them on to the caller."""
        under_way, names, made = threading.Lock(), dict[str, Any](), list[AsyncCalls[R]]()

        async def submit() -> None:
            with under_way:
                try:
                    made.append(await submission)
                except asyncio.CancelledError as error:
                    names.update(vars(error))
                    raise

        with waiting(lambda: made[0]._notice() if made else None):
            try:
                self._client._loop.run(submit())
            except KeyboardInterrupt as error:
                with under_way:
                    vars(error).update(names)
                raise
            return made[0]
