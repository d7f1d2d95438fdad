"""The client for asyncio. The blocking client is a thin layer over it."""

import asyncio
import contextlib
import hashlib
import json
import os
import uuid
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from typing import Any

from typing_extensions import Self, Unpack

from ._ends import End, Ends
from ._errors import ApiError, SubmissionRefused
from ._jobs import AsyncJob, AsyncJobs
from ._results import AsyncResult
from ._settings import find_nodes
from ._submission import Input, JobOptions, common_fields, input_fields
from ._tasks import in_order
from ._transport import NO_ROOM, Retries, Transport
from ._uploads import Uploads

# A batch has at most so many jobs, and ends with the first job beyond so many bytes.
_BATCH_JOBS = 500
_BATCH_BYTES = 1 << 20

# Inputs that are read or uploaded at the same time.
_INPUTS_AT_ONCE = 4


class AsyncClient:
    """A client of one cluster. Use it in one event loop, and close it.

    nodes: one URL or several. By default CIRO_NODE, the command line's login, or this machine.
    token: by default the one in CIRO_TOKEN_FILE, CIRO_TOKEN, or the login.
    patience: how many seconds a call goes on while no node serves it.
    """

    def __init__(
        self, nodes: str | Sequence[str] | None = None, *, token: str | None = None, patience: float = 120
    ) -> None:
        self._transport = Transport(find_nodes(nodes, token), patience)
        self._ends, self._uploads = Ends(self._transport), Uploads(self._transport)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections. Jobs go on."""
        await self._ends.close()
        await self._transport.close()

    def job(self, job_id: str) -> AsyncJob:
        """A job that was submitted before, by any program."""
        return AsyncJob(self._transport, self._ends, job_id)

    async def run(
        self, type: str, input: Input = b"", *, key: str | None = None, **options: Unpack[JobOptions]
    ) -> AsyncResult:
        """Submits a job and waits for its result."""
        return await (await self.submit(type, input, key=key, **options)).result()

    async def submit(
        self, type: str, input: Input = b"", *, key: str | None = None, **options: Unpack[JobOptions]
    ) -> AsyncJob:
        """Returns when the cluster has the job on disk. A later call with the same `key` returns the same job."""
        common = await common_fields(type, options, self._uploads, self._transport)
        headers = {"Content-Type": "application/json", "Idempotency-Key": key or str(uuid.uuid4())}
        job = await self._transport.call("POST", "/jobs", body=await self._submission(common, input), headers=headers)
        return self.job(job["id"])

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
        """
        if isinstance(inputs, str | bytes | os.PathLike):
            raise TypeError("map takes several inputs, such as a list; submit takes one")
        common, jobs = await common_fields(type, options, self._uploads, self._transport), list[AsyncJob]()
        prefix = hashlib.sha256(key.encode()).hexdigest() if key else uuid.uuid4().hex
        async with contextlib.aclosing(self._batches(common, inputs)) as batches:
            async for batch in batches:
                jobs += await self._submit_batch(batch, f"{prefix}-{len(jobs)}", jobs)
        return AsyncJobs(jobs, type, progress)

    async def _submission(self, common: dict[str, Any], content: Input) -> bytes:
        return json.dumps({**await input_fields(content, self._uploads), **common}, default=_plain).encode()

    async def _batches(self, common: dict[str, Any], inputs: Iterable[Input]) -> AsyncGenerator[list[bytes], None]:
        batch, size = list[bytes](), 0
        submissions = in_order((self._submission(common, content) for content in inputs), _INPUTS_AT_ONCE)
        async with contextlib.aclosing(submissions):
            async for submission in submissions:
                batch.append(submission)
                size += len(submission)
                if len(batch) == _BATCH_JOBS or size > _BATCH_BYTES:
                    yield batch
                    batch, size = [], 0
        if batch:
            yield batch

    async def _submit_batch(self, batch: list[bytes], key: str, earlier: list[AsyncJob]) -> list[AsyncJob]:
        """Repeats the batch until all of it has found room. Its key keeps accepted jobs from being made twice."""
        headers = {"Content-Type": "application/x-ndjson", "Idempotency-Key": key, "Prefer": "return=minimal"}
        retries = Retries(self._transport.patience)
        while True:
            async with self._ends.listening() as is_unbroken:
                answer = await self._transport.call("POST", "/jobs/batch", body=b"\n".join(batch), headers=headers)
                refused = [item for item in answer["results"] if item["status"] >= 400]
                if not refused:
                    index = answer["applied_index"] if is_unbroken() else None
                    return [self._accepted(_job_of(item), index) for item in answer["results"]]
            if final := next((item for item in refused if item["problem"]["code"] not in NO_ROOM), None):
                raise _refusal(final, answer["results"], earlier)
            await retries.wait_for_room(ApiError.of(refused[0]["status"], refused[0]["problem"]), 1)

    def _accepted(self, job: Any, log_index: int | None) -> AsyncJob:
        """`log_index`: that of the job's state; `None` if events were missed since."""
        end: asyncio.Future[End] | None = None
        if log_index is not None:
            end = self._ends.expect(job["id"], job["state"], log_index)
        return AsyncJob(self._transport, self._ends, job["id"], end)


def _job_of(item: Any) -> Any:
    """The id and the state of an accepted item. Nodes of version 0.2.0 answer with the whole job."""
    return item.get("job", item)


def _refusal(item: Any, items: list[Any], earlier: list[AsyncJob]) -> SubmissionRefused:
    index = len(earlier) + item["index"]
    problem = {**item["problem"], "detail": f"input {index}: {item['problem']['detail']}"}
    error = SubmissionRefused.of(item["status"], problem)
    error.index = index
    error.accepted = [job.id for job in earlier] + [_job_of(it)["id"] for it in items if it["status"] < 400]
    return error


def _plain(value: object) -> object:
    """Other mappings and sequences than those that `json` knows."""
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Sequence) and not isinstance(value, bytes):
        return list(value)
    raise TypeError(f"an option can not have a value of type {type(value).__name__}")
