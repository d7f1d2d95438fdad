"""Submits the jobs of a `map` in batches.

Invariants

* An input that can change is read before the caller's iterable is asked for the next.
* A job's id follows from the key and the inputs up to its own, whatever proxies are on the way.
* Every exception tells which jobs exist.
"""

import asyncio
import contextlib
import hashlib
import json
import os
import uuid
from collections.abc import Iterable, Iterator, Sized
from typing import Any

from ._awaited import Answer
from ._ends import Ends
from ._errors import ApiError, CiroError, SubmissionRefused
from ._interrupts import cancel_by_key, name_submitted
from ._jobs import AsyncJob, post_job
from ._keyed import Keyed, MapSize, error_if_incomplete, find_map, key_at, size_of
from ._submission import Input, submission
from ._tasks import in_order
from ._transport import NO_ROOM, Retries, Transport, log
from ._uploads import Uploads

# A batch has at most so many jobs, and ends with the first job beyond so many bytes. The ids depend on both.
_BATCH_JOBS = 500
_BATCH_BYTES = 1 << 20

# Inputs that are read or uploaded at the same time, and the bytes that are taken from the caller for that.
_INPUTS_AT_ONCE = 4
_GROUP_BYTES = 12 << 20

# Such an input needs no upload, and a task for it would cost more than it does.
_SMALL_BYTES = 4096

# How long an interrupted map waits for the answer to its last request.
_LAST_ANSWER_SECS = 10

CONFLICT = "idempotency_conflict"
FORGOTTEN = "job_forgotten"
_LASTING = (CONFLICT, FORGOTTEN)

# The label that names a job's map has at most so many bytes.
_LABEL_BYTES = 255


def groups(inputs: Iterable[Input]) -> Iterator[list[Input]]:
    """The inputs in portions, each of which must be read before the next is taken."""
    if isinstance(inputs, str | bytes | os.PathLike):
        raise TypeError("map takes several inputs, such as a list; submit takes one")
    group, size, is_lazy = list[Input](), 0, not isinstance(inputs, list | tuple)
    for given in inputs:
        content = bytes(given) if isinstance(given, bytearray | memoryview) else given
        group.append(content)
        size += len(content) if isinstance(content, bytes | str) else 0
        if len(group) == _BATCH_JOBS or size > _GROUP_BYTES or (is_lazy and isinstance(content, os.PathLike)):
            yield group
            group, size = [], 0
    yield group


def size_of_inputs(inputs: Iterable[Input]) -> MapSize | None:
    # A progress bar around a generator has a `__len__` that raises.
    with contextlib.suppress(TypeError):
        if isinstance(inputs, Sized) and len(inputs):
            return MapSize(len(inputs), 1)
    return None


class Mapper:
    def __init__(
        self, transport: Transport, ends: Ends, uploads: Uploads, common: dict[str, Any], key: str | None
    ) -> None:
        self._transport, self._ends, self._uploads, self._common = transport, ends, uploads, common
        self.key = key or uuid.uuid4().hex
        # By the position of their inputs.
        self._jobs: dict[int, AsyncJob] = {}
        self._batch, self._batch_bytes = list[bytes](), 0
        self._request: asyncio.Task[list[Any]] | None = None
        # The smallest request that a proxy has refused.
        self._refused_bytes = float("inf")
        self._label_bytes = 0
        self._size: MapSize | None = None
        # The inputs whose batches have been sent, and the refusal of the first one whose job is removed.
        self._sent = 0
        # The jobs that the key had before, once that was asked.
        self._existing: Keyed | None = None if key else Keyed(self.key, [], set())
        self._removed: ApiError | None = None
        # The map has one job, and the caller waits for its result at once.
        self.is_awaited = False

    def label(self, key: str | None, size: MapSize | None) -> None:
        """Gives the jobs their map's name and size. Labels do not count towards a batch's bytes, and change no id."""
        fields: dict[str, Any] = {"map_size": size._asdict()} if size else {}
        if key:
            fits = key.isprintable() and len(key.encode()) <= _LABEL_BYTES
            fields["map"] = key if fits else hashlib.sha256(key.encode()).hexdigest()
        self._common, self._size = self._common | fields, size
        self._label_bytes = len(json.dumps(fields)) if fields else 0

    async def add(self, group: list[Input]) -> None:
        """Reads the inputs, and submits each batch that is full."""
        steps = (submission(self._common, content, self._uploads) for content in group)
        is_small = all(isinstance(content, bytes | str) and len(content) <= _SMALL_BYTES for content in group)
        lines = (await step for step in steps) if is_small else in_order(steps, _INPUTS_AT_ONCE)
        async with contextlib.aclosing(lines):
            async for line in lines:
                self._batch.append(line)
                self._batch_bytes += len(line) - self._label_bytes
                if len(self._batch) == _BATCH_JOBS or self._batch_bytes > _BATCH_BYTES:
                    await self._flush()

    async def finish(self) -> list[AsyncJob]:
        await self._flush()
        if self._removed:
            raise self._removed
        return self._accepted()

    async def abort(self, error: BaseException, again: str = "") -> None:
        """Names the jobs that exist in `error`, including those of a request that is under way.

        `again` is the call that continues the map, unless that is the same one with `key=`.
        """
        if self._request is None:
            vars(error).update(accepted=[], key=self.key)
            return
        try:
            await asyncio.wait_for(asyncio.gather(self._request, return_exceptions=True), _LAST_ANSWER_SECS)
        except asyncio.TimeoutError:
            log.warning("the last batch was not answered, so its jobs may exist too")
        if isinstance(error, ApiError) and error.status < 500 and (not self._jobs or error.code in _LASTING):
            # A repeat would be refused too.
            vars(error).update(accepted=[job.id for job in self._accepted()], key=self.key)
            return
        again = again or f"the same call with key={self.key!r}"
        name_submitted(error, [job.id for job in self._accepted()], self.key, again, cancel_by_key(self.key))

    def _accepted(self) -> list[AsyncJob]:
        return [self._jobs[position] for position in sorted(self._jobs)]

    async def _flush(self) -> None:
        batch, self._batch, self._batch_bytes = self._batch, [], 0
        start, self._sent = self._sent, self._sent + len(batch)
        if batch and start == 0 and (self._common.get("secrets") or len(batch) > 1):
            await self._refuse_other_secrets()
        if self._common.get("secrets"):
            # A batch takes no secrets.
            for position, line in enumerate(batch, start):
                self._request = asyncio.create_task(self._post_alone(line, position))
                try:
                    await asyncio.shield(self._request)
                except ApiError as error:
                    await self._raise_or_postpone(error)
        elif batch:
            # A node accepts each line by itself, so the known ones go first: after a conflict nothing new may run.
            known = min(max(len((await self._find_existing()).ids) - start, 0), len(batch)) if len(batch) > 1 else 0
            for first, lines in [(0, batch[:known]), (known, batch[known:])]:
                if lines:
                    await self._submit(lines, start, first)

    async def _find_existing(self) -> Keyed:
        if self._existing is None:
            self._existing = await find_map(self._transport, self.key)
        return self._existing

    async def _refuse_other_secrets(self) -> None:
        """Jobs with secrets are sent alone, and for a node their keys differ from those of a batch."""
        for job_id in (await self._find_existing()).kept()[-1:]:
            job = await self._transport.call("GET", f"/jobs/{job_id}")
            if bool(job.get("secret_names")) != bool(self._common.get("secrets")):
                detail = f"the map with the key {self.key!r} differs in its secrets"
                raise CiroError("idempotency_conflict", detail, "Pass the same names of secrets, or use a new key.")

    async def _raise_or_postpone(self, error: ApiError) -> None:
        """A map that was interrupted submits its remaining inputs, although retention has removed earlier jobs."""
        if error.code != FORGOTTEN:
            raise error
        if self._removed:
            return
        error.hint = (
            f"Retention has removed jobs of this map. jobs({self.key!r}).results(return_exceptions=True) has the other "
            "results, and an error for each removed job. Submit only those inputs with a new key."
        )
        found = await find_map(self._transport, self.key)
        size = await size_of(self._transport, found)
        if size != self._size or not error_if_incomplete(found, size):
            raise error
        self._removed = error

    async def _post_alone(self, body: bytes, position: int) -> list[Any]:
        key = key_at(self.key, position)
        self._jobs[position] = await post_job(self._transport, self._ends, body, key, self.is_awaited)
        return []

    async def _submit(self, lines: list[bytes], start: int, first: int) -> None:
        """Submits the lines from `first` on of the batch at `start`, in halves if they are too many for a proxy."""
        body, half = b"\n".join(lines), len(lines) // 2
        if len(body) < self._refused_bytes or not half:
            try:
                return await self._post_until_accepted(body, start, first)
            except ApiError as error:
                if error.status != 413 or isinstance(error, SubmissionRefused) or not half:
                    raise
                self._refused_bytes = len(body)
        await self._submit(lines[:half], start, first)
        return await self._submit(lines[half:], start, first + half)

    async def _post_until_accepted(self, body: bytes, start: int, first: int) -> None:
        """Repeats a request until all of it has found room. Its key keeps accepted jobs from being made twice."""
        retries = Retries(self._transport.patience)
        while True:
            self._request = asyncio.create_task(self._post(body, start, first))
            # A cancel leaves the request running, for `abort`.
            await asyncio.wait([self._request])
            refused = self._request.result()
            waiting = [item for item in refused if item["problem"]["code"] in NO_ROOM]
            for final in (item for item in refused if item["problem"]["code"] not in NO_ROOM):
                await self._raise_or_postpone(_refusal(final, start + first + final["index"]))
            if not waiting:
                return
            await retries.wait_for_room(ApiError.of(waiting[0]["status"], waiting[0]["problem"]), 1)

    async def _post(self, body: bytes, start: int, first: int) -> list[Any]:
        """Notes the accepted jobs, and returns the refused items."""
        key = key_at(self.key, start)
        headers = {"Content-Type": "application/x-ndjson", "Idempotency-Key": key, "Prefer": "return=minimal"}
        if awaited := self.is_awaited and self._ends.answer():
            return await self._post_awaited(awaited, body, headers)
        query = {"first_index": first} if first else None
        async with self._ends.listening() as is_unbroken:
            answer = await self._transport.call("POST", "/jobs/batch", query, body=body, headers=headers)
            for item in answer["results"]:
                if item["status"] < 400:
                    job_id = item["id"]
                    end = self._ends.expect(job_id, item["state"], answer["applied_index"]) if is_unbroken() else None
                    self._jobs[start + first + item["index"]] = AsyncJob(self._transport, self._ends, job_id, end)
        return [item for item in answer["results"] if item["status"] >= 400]

    async def _post_awaited(self, answer: Answer, body: bytes, headers: dict[str, str]) -> list[Any]:
        (item,) = (await answer.post("/jobs/batch", body, headers))["results"]
        if item["status"] >= 400:
            answer.close()
            return [item]
        self._jobs[0] = AsyncJob(self._transport, self._ends, item["id"])
        self._jobs[0]._expect_end_in(answer)
        return []


def _refusal(item: Any, index: int) -> SubmissionRefused:
    problem = {**item["problem"], "detail": f"input {index}: {item['problem']['detail']}"}
    error = SubmissionRefused.of(item["status"], problem)
    error.index = index
    return error
