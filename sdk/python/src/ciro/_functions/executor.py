"""A `concurrent.futures.Executor` whose calls run on workers.

Calls wait here until fewer than `max_workers` jobs are unfinished. One thread starts the jobs and completes the
futures, so callbacks may use the client. It runs only while there is work.

Invariants

* `submit` never waits for the network.
* Calls travel together only if they have the same function and large values, and its earlier calls were short.
* If the thread fails, all unfinished futures get `BrokenExecutor`, and their jobs are cancelled.
* A future outlasts any outage. If it ends before its job, its error names the job.
"""

import asyncio
import collections
import concurrent.futures
import concurrent.futures.thread
import contextlib
import copy
import dataclasses
import functools
import itertools
import math
import os
import queue
import sys
import threading
import time
import uuid
import weakref
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from typing import Any, NamedTuple, TypeVar

from typing_extensions import ParamSpec, Self

from .._blocking import Client
from .._errors import CiroError, Unreachable
from .._interrupts import Notice, leaves_jobs
from .._jobs import AsyncJobs
from .._submission import patterns_of
from .._transport import log
from .calls import AsyncCalls, Group, code_to_fetch
from .capture import refusals
from .capture.large import Large
from .capture.modules import OwnModules
from .capture.pickling import Pickling, plain_state_of
from .capture.snapshots import Snapshots
from .futures import TellingFuture, is_known_to_fail, report_unread, take_unread
from .launcher import Pool, Work
from .options import FunctionOptions, check, may_share_process
from .outages import Outages

P = ParamSpec("P")
T = TypeVar("T")

_WORKERS_MIN = 8
# Calls are grouped up to about this time for each job, and up to this number.
_JOB_SECS = 1
_CALLS_MAX = 5000
_FUNCTIONS_KEPT = 256
_KEEP_WARM_SECS = 60
# An abort waits this long for a cluster that serves no request.
_ABORT_SECS = 15

# The executors and pools whose `_end` runs at the end of the program.
to_end: "weakref.WeakSet[Any]" = weakref.WeakSet()


@dataclasses.dataclass(eq=False)
class _Function:
    name: str
    pickled: bytes
    pickling: Pickling
    # Of the last job, with the start of its interpreter if it had one.
    secs_per_call: float = math.inf


class _Kind(NamedTuple):
    """What the calls of one job share."""

    function: _Function
    own: OwnModules
    # The digests of all large values. Calls with different ones may take long, and return as much.
    large: frozenset[str]
    chunksize: int
    owner: object


class _Call(NamedTuple):
    future: Future[Any]
    arguments: object
    shared: frozenset[Large]
    # By the monotonic clock.
    made_at: float


@dataclasses.dataclass(eq=False)
class _Job:
    kind: _Kind
    calls: list[_Call]
    is_aborted: bool = False
    # A warning has said that it could not be cancelled.
    is_left: bool = False
    key: str = dataclasses.field(default_factory=lambda: uuid.uuid4().hex)
    # It is empty until the cluster has accepted the job.
    id: str = ""


class Executor(concurrent.futures.Executor):
    """The `concurrent.futures.Executor` that `Client.executor` returns."""

    def __init__(self, client: Client, max_workers: int | None, options: FunctionOptions, per_job: int = 0) -> None:
        check(options)
        if max_workers is not None and max_workers <= 0:
            raise ValueError("max_workers must be greater than 0")
        if "key" in options:
            raise TypeError("an executor takes no key: use the map of a function")
        if may_share_process(options) and "keep_warm_secs" not in options:
            options = {"keep_warm": _KEEP_WARM_SECS, **options}
        self._client, self._launcher, self._options = client, client._twin._launcher, options
        # Dask reads this name.
        self._max_workers = max_workers or max(client._loop.run(self._launcher.slots(options)), _WORKERS_MIN)
        self._calls_max = min(per_job or _CALLS_MAX, _CALLS_MAX)
        self._lock, self._functions = threading.RLock(), dict[object, _Function]()
        # Pickling a function takes longer than all else in `submit`.
        self._last: tuple[object, _Function] | None = None
        self._changed = threading.Condition(self._lock)
        self._waiting, self._running = dict[_Kind, collections.deque[_Call]](), set[_Job]()
        self._events = queue.SimpleQueue[Callable[[], None]]()
        self._thread: threading.Thread | None = None
        self._broken: concurrent.futures.BrokenExecutor | None = None
        self._is_shut_down, self._is_entered, self._chunksize = False, False, 1
        self._outages = Outages(client._twin._transport, lambda: self._notice_of(self._unfinished()))
        self._pool, self._snapshots = Pool(self._outages), Snapshots(patterns_of(options.get("exclude", [])))
        to_end.add(self)

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Pickles the call, and returns without waiting for the network."""
        return self._submit(fn, args, kwargs)

    def _submit(self, function: Any, args: tuple[Any, ...], kwargs: Any, owner: object = None) -> Future[Any]:
        """`_abort` ends the calls of one owner. They have one function, which need not be pickled again."""
        self._client._loop.check_caller()
        future: Future[Any] = TellingFuture(self, self._notice)
        with self._lock:
            if self._broken:
                raise self._broken
            if self._is_shut_down:
                raise RuntimeError("cannot schedule new futures after shutdown")
            try:
                if getattr(function, "__module__", None) == "dask.local":
                    refusals.check_graph_of_dask()
                known = function if isinstance(function, _Function) else self._function_of(function, owner)
                arguments, large = known.pickling.freeze_without_large(args, kwargs)
                own = self._snapshots.of(known.pickling.captured.modules)
                kind = _Kind(known, own, frozenset(large), self._chunksize, owner)
            except Exception as error:
                future.set_exception(error)
                return future
            call = _Call(future, arguments, frozenset(filter(None, large.values())), time.monotonic())
            self._waiting.setdefault(kind, collections.deque()).append(call)
            if len(self._running) < self._max_workers:
                self._wake()
        return future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        **more: Any,
    ) -> Iterator[T]:
        """The results in the order of the calls. `chunksize` is the least number of calls in one job."""
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if chunksize == 1 or more.get("buffersize"):
            return super().map(fn, *iterables, timeout=timeout, **more)
        # The iterables may wait for this executor, which starts no job while the lock is held.
        columns = zip(*zip(*iterables, strict=False), strict=True)
        with self._lock, contextlib.ExitStack() as afterwards:
            afterwards.callback(setattr, self, "_chunksize", 1)
            self._chunksize = chunksize
            return super().map(fn, *columns, timeout=timeout, **more)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls, and reports failures that nobody has read. `cancel_futures` cancels waiting calls."""
        self._shut_down(wait, cancel_futures)
        report_unread(take_unread(self) if wait else [], is_known_to_fail(self))

    def _shut_down(self, wait: bool = True, cancel_futures: bool = False) -> None:
        with self._lock:
            self._is_shut_down, thread = True, self._thread
        if cancel_futures:
            self._cancel_waiting()
        if wait and thread and thread is not threading.current_thread():
            try:
                self._wait_until(lambda: not self._thread)
            except KeyboardInterrupt:
                self.abort()
                raise

    def __enter__(self) -> Self:
        self._is_entered = True
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind and issubclass(kind, KeyboardInterrupt):
            self.abort()
        self._end(has_failed=kind is not None and not issubclass(kind, SystemExit))

    def _end(self, has_failed: bool) -> None:
        """A program that fails shows its own error."""
        self._shut_down()
        unread = take_unread(self)
        report_unread([] if has_failed else unread, is_known_to_fail(self))

    def abort(self) -> None:
        """Cancels all calls, also those whose jobs run, and waits for that. Later calls run as usual."""
        self._abort(lambda _: True)

    def _abort(self, is_chosen: Callable[[object], bool]) -> None:
        """`is_chosen` gets the owner of a call."""
        self._cancel_waiting(is_chosen)
        with self._lock:
            jobs = {job for job in self._running if is_chosen(job.kind.owner)}
        for job in jobs:
            job.is_aborted = True
        if self._thread is not threading.current_thread():
            self._wait_until(lambda: not jobs & self._running)

    def joblib(self, n_jobs: int | None = None) -> contextlib.AbstractContextManager[object]:
        """Within this context, joblib's `Parallel` uses this executor if it has `n_jobs`. -1 is its `max_workers`.

        n_jobs: for each `Parallel` that has none. With it, the backends `loky` and `multiprocessing` are replaced too.
        """
        from .joblib_backend import Config

        return Config(self, n_jobs, self._launcher.warned)

    def _notice(self) -> Notice | None:
        """None if nothing continues: the end of `with` cancels the jobs after Ctrl-C."""
        jobs = self._unfinished()
        if self._is_entered or not jobs:
            return None
        here = "In this process, the futures get their results, and the executor's abort() also cancels waiting calls"
        return dataclasses.replace(self._notice_of(jobs), more=here)

    def _unfinished(self) -> list[_Job]:
        with self._lock:
            return list(self._running)

    def _notice_of(self, jobs: list[_Job]) -> Notice:
        keys = f"for key in {[job.key for job in jobs]!r}]"
        fetch = f"[{code_to_fetch('key', self._options)} {keys}"
        ids = [job.id for job in jobs if job.id]
        return Notice(ids if len(ids) == len(jobs) else [], "", fetch, f"[client.jobs(key).cancel() {keys}")

    def _capture(self, function: object) -> _Function:
        """The function with the values that it has now, for `_submit`."""
        with self._lock:
            return self._function_of(function)

    def _forget_time_of(self, function: Callable[..., Any]) -> None:
        """Its next calls travel alone again, until one has been short."""
        with self._lock:
            self._function_of(function).secs_per_call = math.inf

    def _wait_until(self, is_reached: Callable[[], bool]) -> None:
        # After Ctrl-C in Thread.join, some versions of Python take the thread for ended.
        with self._changed:
            while not is_reached():
                self._changed.wait(1)

    def _function_of(self, function: Any, owner: object = None) -> _Function:
        """All calls of one function are pickled by one object, so that they agree on the ids of classes."""
        state = plain_state_of(function) if owner is None else owner
        if state is not None and self._last and self._last[0] == state:
            return self._last[1]
        pickling = Pickling()
        pickled = pickling.dump_callable(function)
        key = pickled, tuple(pickling.captured.classes)
        name = getattr(function[-1] if type(function) is tuple else function, "__name__", "call")
        known = self._functions.pop(key, None) or _Function(name, pickled, pickling)
        self._functions[key], self._last = known, (state, known)
        if len(self._functions) > _FUNCTIONS_KEPT:
            del self._functions[next(iter(self._functions))]
        return known

    def _cancel_waiting(self, is_chosen: Callable[[object], bool] = lambda _: True) -> None:
        with self._lock:
            waiting = [self._waiting.pop(kind) for kind in list(self._waiting) if is_chosen(kind.owner)]
            self._wake()
        for call in itertools.chain(*waiting):
            call.future.cancel()
            call.future.set_running_or_notify_cancel()

    def _wake(self) -> None:
        """The caller has the lock."""
        if self._thread or self._waiting:
            self._events.put(lambda: None)
        if self._waiting and not self._thread:
            self._thread = threading.Thread(target=self._manage, name="ciro executor", daemon=True)
            self._thread.start()

    def _manage(self) -> None:
        try:
            while self._step():
                pass
        except BaseException as error:
            self._break(error)

    def _step(self) -> bool:
        """Returns whether work is left."""
        self._events.get()()
        with self._lock:
            while self._waiting and len(self._running) < self._max_workers:
                self._start_next()
            if self._waiting or self._running:
                return True
            self._thread = None
            self._changed.notify_all()
            return False

    def _break(self, cause: BaseException) -> None:
        broken = concurrent.futures.BrokenExecutor(f"the executor has stopped after {cause!r}")
        broken.__cause__ = cause
        with self._lock:
            self._broken, waiting, self._waiting = broken, self._waiting, {}
            running, self._running = self._running, set()
        for job in running:
            job.is_aborted = True
        for call in itertools.chain(*waiting.values(), *(job.calls for job in running)):
            _fail(call.future, broken)
        with self._lock:
            self._thread = None
            self._changed.notify_all()

    def _start_next(self) -> None:
        kind, waiting = next(iter(self._waiting.items()))
        share = math.ceil(len(waiting) / self._max_workers)
        size = max(kind.chunksize, min(int(_JOB_SECS / kind.function.secs_per_call), share, self._calls_max))
        job = _Job(kind, [])
        while waiting and len(job.calls) < size:
            call = waiting.popleft()
            job.calls += [call] if call.future.set_running_or_notify_cancel() else []
        if not waiting:
            del self._waiting[kind]
        if job.calls:
            self._running.add(job)
            function, groups = kind.function, [[call.arguments for call in job.calls]]
            work = Work(function.name, function.pickled, function.pickling.captured.copy(), groups, self._options)
            shared = frozenset[Large]().union(*(call.shared for call in job.calls))
            work = work._replace(large=shared, pool=self._pool, own=kind.own, is_awaited=True)
            work = work._replace(called_at=job.calls[0].made_at)
            task = self._client._loop.start(self._run(work, job))
            task.add_done_callback(lambda _: self._events.put(functools.partial(self._finish, job, task)))

    async def _run(self, work: Work, job: _Job) -> Group:
        """An abort interrupts a submission only in an outage, because its job must be cancelled."""
        transport = self._client._twin._transport
        steps = asyncio.create_task(self._submit_and_read(work, job))
        try:
            await _until_done_or_aborted(steps, job)
            aborted_at = time.monotonic()
            while not steps.done():
                served_at = 0 if self._outages.is_ongoing else transport.served_at or 0
                if time.monotonic() - max(aborted_at, served_at) > _ABORT_SECS:
                    raise Unreachable("unreachable", "the cluster does not serve the request to cancel this call")
                await asyncio.wait([steps], timeout=0.1)
            return steps.result()
        except CiroError as error:
            if not job.id and not (leaves_jobs(error) and transport.served_at):
                raise
            self._warn_if_not_cancelled(job, error)
            raise self._naming(job, error) from None
        finally:
            steps.cancel()

    async def _submit_and_read(self, work: Work, job: _Job) -> Group:
        submitted, key, origin = await self._launcher.launch(work, job.key, is_new=True)
        jobs, count = AsyncJobs(submitted, work.name, False, key), len(job.calls)
        job.id = jobs[0].id
        calls = AsyncCalls[Any](jobs, key, [{}] * count, [count], work.options, origin)
        reading = asyncio.create_task(self._outages.outlast(calls._only_group))
        try:
            await _until_done_or_aborted(reading, job)
            if not reading.done():
                await self._outages.outlast(jobs.cancel)
            return await reading
        finally:
            reading.cancel()

    def _warn_if_not_cancelled(self, job: _Job, error: CiroError) -> None:
        """Nobody reads the futures of aborted calls, so one warning names all their jobs."""
        if job.is_aborted and not job.is_left:
            jobs = [job, *(it for it in self._unfinished() if it is not job and it.is_aborted and not it.is_left)]
            for left in jobs:
                left.is_left = True
            log.warning("calls may not be cancelled: %s.\n%s", error.detail, self._notice_of(jobs))

    def _naming(self, job: _Job, error: CiroError) -> CiroError:
        """Returns a copy, because one error may end the waits of all jobs."""
        named, notice = copy.copy(error), self._notice_of([job])
        named.hint = f"{error.hint}\n{notice}".strip()
        vars(named).update(accepted=notice.ids, key=job.key, __notes__=[])
        return named.with_traceback(error.__traceback__)

    def _finish(self, job: _Job, task: Future[Group]) -> None:
        error, count = task.exception(), len(job.calls)
        outcomes = [error] * count if error else task.result().outcomes
        if not error and (duration_ms := task.result().duration_ms) is not None:
            job.kind.function.secs_per_call = max(duration_ms, 1) / 1000 / count
        for call, outcome in zip(job.calls, outcomes, strict=True):
            if job.is_aborted:
                call.future.cancel()
            if error or isinstance(outcome, CiroError):
                call.future.set_exception(outcome)
            else:
                call.future.set_result(outcome)
        with self._lock:
            self._running.remove(job)
            self._changed.notify_all()


async def _until_done_or_aborted(task: "asyncio.Task[Group]", job: _Job) -> None:
    while not task.done() and not job.is_aborted:
        await asyncio.wait([task], timeout=0.1)


def _fail(future: Future[Any], error: BaseException) -> None:
    is_waiting = future.cancelled() or not (future.running() or future.done())
    if future.running() or (is_waiting and future.set_running_or_notify_cancel()):
        # Its callback may be the one that has broken the executor.
        with contextlib.suppress(BaseException):
            future.set_exception(error)


def _wait_for_all() -> None:
    for executor in list(to_end):
        # No exception can change the exit code any more.
        try:
            executor._end(has_failed=hasattr(sys, "last_value"))
        except CiroError as error:
            log.error("%s", error)


# As for the pools of Python, the program waits for its calls at its end. Only this hook runs while threads still work.
getattr(threading, "_register_atexit", lambda _: None)(_wait_for_all)
# A forked child has none of the threads that it would wait for.
getattr(os, "register_at_fork", lambda **_: None)(after_in_child=to_end.clear)
