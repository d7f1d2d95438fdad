"""The client for asyncio. The blocking client is a thin layer over it."""

import contextlib
import functools
import hashlib
import re
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, overload

from typing_extensions import Self, Unpack

from ._balance import Balance, read_balance
from ._ends import Ends
from ._errors import CiroError, JobFailed, is_outage
from ._functions.calls import AsyncCalls, notice_for
from ._functions.fetched import fetched_by_jobs, fetched_by_key
from ._functions.function import AsyncFunction, P, R
from ._functions.launcher import Launcher
from ._functions.options import FunctionOptions
from ._interrupts import Notice, name_submitted, waiting
from ._jobs import AsyncJob, AsyncJobs, jobs_of, post_job
from ._keyed import MapSize, error_if_incomplete, find_map, size_of
from ._map import Mapper, groups, size_of_inputs
from ._results import AsyncResult
from ._settings import find_nodes
from ._statement import Statement, read_statement
from ._submission import Input, JobId, JobOptions, common_fields, submission
from ._transport import Transport
from ._uploads import Uploads


class AsyncClient:
    """A client of one cluster. Use it in one event loop, and close it.

    nodes: one URL or several, or an invitation, which is exchanged for a token and stored as the login. By default
        CIRO_NODE, the login, or this machine.
    token: by default the one in CIRO_TOKEN_FILE, CIRO_TOKEN, or the login.
    patience: how many seconds a call continues while no node serves it.
    """

    def __init__(
        self, nodes: str | Sequence[str] | None = None, *, token: str | None = None, patience: float = 120
    ) -> None:
        self._transport = Transport(find_nodes(nodes, token), patience)
        self._ends, self._uploads = Ends(self._transport), Uploads(self._transport)
        self._launcher = Launcher(self._transport, self._ends, self._uploads)

    async def __aenter__(self) -> Self:
        await self._transport.try_to_log_in()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections. Jobs continue."""
        await self._ends.close()
        await self._transport.close()

    def job(self, job_id: str) -> AsyncJob:
        """A job that was submitted before, by any program."""
        return AsyncJob(self._transport, self._ends, job_id)

    async def jobs(self, key: str, /) -> AsyncJobs:
        """The jobs of the map with this key, also of a function's map or call. It does not wait for them."""
        found = await find_map(self._transport, key)
        if not found.ids:
            raise CiroError("unknown_key", f"the cluster has no map of this client with the key {key!r}")
        incomplete = error_if_incomplete(found, await size_of(self._transport, found))
        return AsyncJobs(jobs_of(self._transport, self._ends, found), "jobs", None, key, incomplete)

    async def balance(self, client: str | None = None) -> Balance:
        """What a client has for its prepaid jobs; by default the client of the token."""
        return await read_balance(self._transport, client)

    async def statement(self, client: str | None = None, *, month: str | None = None) -> Statement:
        """One month in UTC, such as "2027-01". By default the current one, for the client of the token."""
        return await read_statement(self._transport, client, month)

    @overload
    def function(self, function: Callable[P, R], /) -> AsyncFunction[P, R]: ...
    @overload
    def function(self, /, **options: Unpack[FunctionOptions]) -> Callable[[Callable[P, R]], AsyncFunction[P, R]]: ...
    def function(self, function: Any = None, /, **options: Unpack[FunctionOptions]) -> Any:
        """A decorator that gives a function the methods `remote`, `submit` and `map`."""
        wrap = functools.partial(AsyncFunction, self._launcher, options=options)
        return wrap if function is None else wrap(function)

    async def calls(
        self, wanted: str | JobId | Sequence[JobId], /, **options: Unpack[FunctionOptions]
    ) -> AsyncCalls[Any]:
        """Waits for the calls of a function by their key or their jobs, and returns them without the function.

        With a key, a call that `repeat_failed` has run again has its last result.
        A map that was not submitted to its end raises `incomplete_map`.
        Of the options, `max_result_bytes`, `pickle_results` and `prints` count. Dataclasses come as dicts.
        """
        notice = notice_for(wanted, options)
        with waiting(lambda: notice):
            return await self._calls(wanted, options, notice)

    async def _calls(
        self, wanted: str | JobId | Sequence[JobId], options: FunctionOptions, notice: Notice
    ) -> AsyncCalls[Any]:
        """Gives the notice the ids of a key."""
        found = await find_map(self._transport, wanted) if isinstance(wanted, str) else None
        notice.ids = found.ids if found else notice.ids
        if not notice.ids:
            raise CiroError("unknown_key", f"the cluster has no calls of this client with the key {wanted!r}")
        if found:
            return await fetched_by_key(self._transport, self._ends, found, options)
        return await fetched_by_jobs([self.job(job_id) for job_id in notice.ids], options)

    async def run(
        self, type: str, input: Input = b"", *, key: str | None = None, **options: Unpack[JobOptions]
    ) -> AsyncResult:
        """Submits a job and waits for its result."""
        with naming_the_job(key) as (key, accepted):
            job = await self._submit(type, input, key, options, is_awaited=True)
            accepted.append(job.id)
            return await job.result()

    async def submit(
        self, type: str, input: Input = b"", *, key: str | None = None, **options: Unpack[JobOptions]
    ) -> AsyncJob:
        """Returns when the cluster has the job on disk. A later call with the same `key` returns the same job."""
        with naming_the_job(key) as (key, _):
            return await self._submit(type, input, key, options)

    async def map(
        self,
        type: str,
        inputs: Iterable[Input],
        *,
        key: str | None = None,
        progress: bool | None = None,
        **options: Unpack[JobOptions],
    ) -> AsyncJobs:
        """Submits a job for each input, and returns them in that order.

        key: a later call with the same key and inputs returns the same jobs, and submits only missing ones.
        progress: whether waiting for the jobs shows a bar. By default it does on a terminal.

        An exception has the ids of the jobs that continue in `accepted`, and the key to continue with in `key`.
        """
        mapper = await self._mapper(type, key, options, size_of_inputs(inputs))
        try:
            for group in groups(inputs):
                await mapper.add(group)
            return AsyncJobs(await mapper.finish(), type, progress, mapper.key)
        except BaseException as error:
            with waiting():
                await mapper.abort(error)
                raise

    async def _mapper(self, type: str, key: str | None, options: JobOptions, size: MapSize | None) -> Mapper:
        common = await common_fields(type, options, self._uploads, self._transport)
        mapper = Mapper(self._transport, self._ends, self._uploads, common, key)
        mapper.label(mapper.key, size)
        return mapper

    async def _submit(
        self, type: str, input: Input, key: str, options: JobOptions, *, is_awaited: bool = False
    ) -> AsyncJob:
        common = await common_fields(type, options, self._uploads, self._transport)
        body = await submission(common, input, self._uploads)
        header = key if re.fullmatch("[!-~]{1,255}", key) else hashlib.sha256(key.encode()).hexdigest()
        return await post_job(self._transport, self._ends, body, header, is_awaited)


@contextlib.contextmanager
def naming_the_job(key: str | None) -> Iterator[tuple[str, list[str]]]:
    """Yields the key of a submission, and a list for its job's id. An error gets both if the job may continue."""
    key, accepted = key or uuid.uuid4().hex, list[str]()
    with waiting():
        try:
            yield key, accepted
        except BaseException as error:
            may_exist = accepted or is_outage(error) or not isinstance(error, Exception)
            if may_exist and not isinstance(error, JobFailed):
                job = f"client.job({accepted[0]!r})" if accepted else f"client.submit(…, key={key!r})"
                name_submitted(error, accepted, key, f"the same call with key={key!r}", f"{job}.cancel()")
            raise
