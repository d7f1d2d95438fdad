"""The blocking client. It has no logic of its own: each call runs its twin for asyncio in a background thread.

So it also works where an event loop runs already, as in a notebook, and from several threads.
"""

import asyncio
import concurrent.futures
import functools
import hashlib
import os
import selectors
import threading
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from typing_extensions import Self, Unpack

from ._balance import Balance
from ._client import AsyncClient, naming_the_job
from ._errors import CiroError, JobFailed
from ._functions.calls import notice_for
from ._functions.function import P, R
from ._functions.options import FunctionOptions
from ._interrupts import each, inside_a_wait, waiting
from ._jobs import AsyncJob, AsyncJobs, JobList
from ._login import invitation_in
from ._map import groups, size_of_inputs
from ._results import AsyncResult, ResultFields
from ._statement import Statement
from ._submission import Input, JobId, JobOptions

if TYPE_CHECKING:
    from ._functions.blocking import Calls, Function
    from ._functions.executor import Executor
    from ._functions.pool import Pool

T = TypeVar("T")


class _Loop:
    """An event loop in a thread of its own."""

    def __init__(self, pid: int) -> None:
        # A forked child would share an epoll instance, and could take the parent's sockets out of it.
        self._loop = (
            asyncio.SelectorEventLoop(selectors.PollSelector()) if hasattr(os, "fork") else asyncio.new_event_loop()
        )
        self._pid, self._inherited = pid, list[AsyncClient]()
        self._thread = threading.Thread(target=self._loop.run_forever, name="ciro", daemon=True)
        self._thread.start()

    def check_caller(self) -> None:
        if os.getpid() != self._pid:
            raise CiroError("forked", "this client belongs to the parent process", "Make a Client in each process.")
        if threading.current_thread() is self._thread:
            raise RuntimeError("an option of a job cannot use the client while it is read: pass a plain value")

    def start(self, coroutine: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
        try:
            self.check_caller()
        except Exception:
            coroutine.close()
            raise
        # The task gets a copy of this context.
        with inside_a_wait():
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        future = self.start(coroutine)
        try:
            return future.result()
        finally:
            # After Ctrl-C.
            future.cancel()

    def iterate(self, items: AsyncGenerator[T, None]) -> Iterator[T]:
        async def following() -> list[T]:
            async for item in items:
                return [item]
            return []

        while found := self.run(following()):
            yield found[0]

    def close(self, client: AsyncClient) -> None:
        if os.getpid() != self._pid:
            # The garbage collector would close the parent's connections.
            self._inherited.append(client)
            return
        closed = asyncio.run_coroutine_threadsafe(client.close(), self._loop)
        # The garbage collector may call this in any thread.
        if threading.current_thread() is not self._thread:
            closed.result()


# A forked process has none of its parent's threads.
_loop_of = functools.cache(_Loop)

# A pickled job names its client by the nodes and a digest of the token, because a pickle must have no secret.
_ClientName = tuple[str | tuple[str, ...] | None, bytes]
_arguments: dict[_ClientName, tuple[str | Sequence[str] | None, str | None]] = {}


class Client:
    """A client of one cluster. Several threads may use it. It is closed when nothing uses it any more."""

    def __init__(
        self, nodes: str | Sequence[str] | None = None, *, token: str | None = None, patience: float = 120
    ) -> None:
        self._twin, self._loop = AsyncClient(nodes, token=token, patience=patience), _loop_of(os.getpid())
        self._close = weakref.finalize(self, self._loop.close, self._twin)
        named = nodes if nodes is None or isinstance(nodes, str) else tuple(nodes)
        secret = (token or "").encode()
        if invitation := invitation_in(nodes):
            named, secret = tuple(invitation.urls), invitation.secret
            self._loop.run(self._twin._transport.try_to_log_in())
        self._name: _ClientName = (named, hashlib.sha256(secret).digest())
        _arguments[self._name] = (nodes, token)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections. Jobs continue."""
        self._close()

    def job(self, job_id: str) -> "Job":
        """A job that was submitted before, by any program."""
        return Job(self, self._twin.job(job_id))

    def jobs(self, key: str, /) -> "Jobs":
        """The jobs of the map with this key, also of a function's map or call. It does not wait for them."""
        return Jobs(self, self._loop.run(self._twin.jobs(key)))

    def balance(self, client: str | None = None) -> Balance:
        """What a client has for its prepaid jobs; by default the client of the token."""
        return self._loop.run(self._twin.balance(client))

    def statement(self, client: str | None = None, *, month: str | None = None) -> Statement:
        """One month in UTC, such as "2027-01". By default the current one, for the client of the token."""
        return self._loop.run(self._twin.statement(client, month=month))

    @overload
    def function(self, function: Callable[P, R], /) -> "Function[P, R]": ...
    @overload
    def function(self, /, **options: Unpack[FunctionOptions]) -> "Callable[[Callable[P, R]], Function[P, R]]": ...
    def function(self, function: Any = None, /, **options: Unpack[FunctionOptions]) -> Any:
        """A decorator that gives a function the methods `remote`, `submit` and `map`."""
        from ._functions.blocking import Function

        wrap = functools.partial(Function, self, options=options)
        return wrap if function is None else wrap(function)

    def executor(self, max_workers: int | None = None, **options: Unpack[FunctionOptions]) -> "Executor":
        """A `concurrent.futures.Executor` whose calls run on workers, with the options of a function.

        max_workers: the most unfinished jobs; by default the slots of the workers, and at least 8.

        Without `packages`, `requirements` or `image`, the installed packages that the calls use are sent.
        """
        from ._functions.executor import Executor

        return Executor(self, max_workers, options)

    def pool(
        self,
        processes: int | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        maxtasksperchild: int | None = None,
        **options: Unpack[FunctionOptions],
    ) -> "Pool":
        """A `multiprocessing.Pool` on top of an executor with these options.

        processes: the executor's `max_workers`.
        initializer: runs once in each process, before its first call.
        maxtasksperchild: the most calls in one job. Each job then gets a new process.
        """
        from ._functions.executor import Executor
        from ._functions.pool import Pool

        options = {**options, "keep_warm": 0} if maxtasksperchild else options
        return Pool(Executor(self, processes, options, maxtasksperchild or 0), initializer, initargs)

    def calls(self, wanted: str | JobId | Sequence[JobId], /, **options: Unpack[FunctionOptions]) -> "Calls[Any]":
        """Waits for the calls of a function by their key or their jobs. See `AsyncClient.calls`."""
        from ._functions.blocking import Calls

        notice = notice_for(wanted, options)
        with waiting(lambda: notice):
            return Calls(self, self._loop.run(self._twin._calls(wanted, options, notice)))

    def run(self, type: str, input: Input = b"", *, key: str | None = None, **options: Unpack[JobOptions]) -> "Result":
        """Submits a job and waits for its result."""
        with naming_the_job(key) as (key, accepted):
            job = Job(self, self._loop.run(self._twin._submit(type, input, key, options, is_awaited=True)))
            accepted.append(job.id)
            return job.result()

    def submit(self, type: str, input: Input = b"", *, key: str | None = None, **options: Unpack[JobOptions]) -> "Job":
        """Returns when the cluster has the job on disk. A later call with the same `key` returns the same job."""
        with naming_the_job(key) as (key, _):
            return Job(self, self._loop.run(self._twin._submit(type, input, key, options)))

    def map(
        self,
        type: str,
        inputs: Iterable[Input],
        *,
        key: str | None = None,
        progress: bool | None = None,
        **options: Unpack[JobOptions],
    ) -> "Jobs":
        """Submits a job for each input, and returns them in that order. See `AsyncClient.map`."""
        mapper = self._loop.run(self._twin._mapper(type, key, options, size_of_inputs(inputs)))
        try:
            # The iterable runs in the caller's thread, where it may use this client.
            for group in groups(inputs):
                self._loop.run(mapper.add(group))
            return Jobs(self, AsyncJobs(self._loop.run(mapper.finish()), type, progress, mapper.key))
        except BaseException as error:
            with waiting():
                self._loop.run(mapper.abort(error))
                raise


@functools.cache
def _client_of(name: _ClientName, _pid: int) -> Client:
    nodes, token = _arguments.get(name, (name[0], None))
    return Client(nodes, token=token)


def _unpickle_job(name: _ClientName, job_id: str) -> "Job":
    return _client_of(name, os.getpid()).job(job_id)


def _unpickle_jobs(
    name: _ClientName, ids: list[str], label: str, key: str = "", incomplete: CiroError | None = None
) -> "Jobs":
    client = _client_of(name, os.getpid())
    return Jobs(client, AsyncJobs([client._twin.job(job_id) for job_id in ids], label, None, key, incomplete))


def _unpickle_result(name: _ClientName, job_id: str, answer: object) -> "Result":
    client = _client_of(name, os.getpid())
    return Result(client, AsyncResult(client._twin._transport, job_id, answer))


class Job(JobId):
    """A job in the cluster. It continues without this object, and without the client."""

    def __init__(self, client: Client, twin: AsyncJob) -> None:
        self.id, self._client, self._twin = twin.id, client, twin

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle_job, (self._client._name, self.id)

    def info(self) -> dict[str, Any]:
        """All fields of the job, as in `GET /jobs/{id}`."""
        return self._client._loop.run(self._twin.info())

    def explain(self) -> dict[str, Any]:
        """Why the job is in its state, as in `GET /jobs/{id}/explain`. `detail` says it in a sentence."""
        return self._client._loop.run(self._twin.explain())

    def cancel(self) -> None:
        """Does nothing if the job has ended."""
        self._client._loop.run(self._twin.cancel())

    def retry(self) -> None:
        """Runs a failed job again, and with it the jobs that waited for it."""
        self._client._loop.run(self._twin.retry())

    def wait(self, timeout: float | None = None) -> str:
        """Returns "completed", "failed" or "cancelled". Raises TimeoutError after `timeout` seconds.

        The job of a map is "removed" if retention has removed it before this client has seen its end.
        """
        with waiting(self._twin._notice):
            return self._client._loop.run(self._twin.wait(timeout))

    def result(self, timeout: float | None = None) -> "Result":
        """Waits as `wait` does. Raises JobFailed unless the job has completed."""
        with waiting(self._twin._notice):
            return Result(self._client, self._client._loop.run(self._twin.result(timeout)))

    def saved(self, directory: str | os.PathLike[str], *, given_up: bool = False) -> Path:
        """Unpacks the newest checkpoint, also while the job runs. `directory` must be empty or not exist.

        With `given_up`, it is the newest one that the job has given up, because attempts failed to start from it.
        """
        return self._client._loop.run(self._twin.saved(directory, given_up=given_up))

    def logs(self, *, follow: bool = False, stream: Literal["stdout", "stderr"] | None = None) -> Iterator[str]:
        """The lines that the job has printed, without their ends. With `follow`, until the job has ended."""
        lines = self._client._loop.iterate(self._twin.logs(follow=follow, stream=stream))
        yield from each(lines, self._twin._notice, lambda: False) if follow else lines


class Jobs(JobList[Job]):
    """The jobs of a `map`, in the order of their inputs."""

    def __init__(self, client: Client, twin: AsyncJobs) -> None:
        super().__init__([Job(client, job) for job in twin])
        self._client, self._twin = client, twin

    def __reduce__(self) -> tuple[Any, ...]:
        ids, twin = [job.id for job in self], self._twin
        return _unpickle_jobs, (self._client._name, ids, twin._label, twin._key, twin._incomplete)

    @overload
    def results(self) -> Iterator["Result"]: ...
    @overload
    def results(self, *, return_exceptions: bool) -> Iterator["Result | JobFailed"]: ...
    def results(self, *, return_exceptions: bool = False) -> Iterator["Result | JobFailed"]:
        """The results in the order of the inputs. See `AsyncJobs.results`."""
        for portion in self._each(self._twin._portions(return_exceptions)):
            for result in portion:
                yield result if isinstance(result, JobFailed) else Result(self._client, result)

    def as_completed(self) -> Iterator[Job]:
        """The jobs as they end, however they end."""
        by_id = {job.id: job for job in self}
        yield from (by_id[job.id] for job in self._each(self._twin._as_completed()))

    def wait(self) -> None:
        """Waits until all have ended."""
        with waiting(self._twin._notice):
            self._client._loop.run(self._twin.wait())

    def cancel(self) -> None:
        """Cancels those that have not ended, and the running repeats of a function's map."""
        self._client._loop.run(self._twin.cancel())

    def _each(self, items: AsyncGenerator[T, None]) -> Iterator[T]:
        return each(self._client._loop.iterate(items), self._twin._notice, self._twin._has_unfinished)


class Result(ResultFields):
    """The result of a completed job, with its worker's signature checked. A large output is downloaded when used."""

    def __init__(self, client: Client, twin: AsyncResult) -> None:
        self._client, self._twin = client, twin
        for name in ResultFields.__annotations__:
            setattr(self, name, getattr(twin, name))

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle_result, (self._client._name, self.job_id, self._twin._answer)

    @functools.cached_property
    def content(self) -> bytes:
        """The whole output, in memory."""
        inline = self._twin._inline
        return self._client._loop.run(self._twin.read()) if inline is None else inline

    @property
    def text(self) -> str:
        """The whole output, decoded as UTF-8."""
        return self.content.decode()

    def save(self, path: str | os.PathLike[str]) -> Path:
        """Writes the output to a file, which is replaced only when all of it is there."""
        return self._client._loop.run(self._twin.save(path))

    def extract(self, directory: str | os.PathLike[str]) -> Path:
        """Unpacks an output that is a directory. `directory` must be empty or not exist."""
        return self._client._loop.run(self._twin.extract(directory))
