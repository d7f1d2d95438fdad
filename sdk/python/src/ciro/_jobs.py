"""Submitted jobs, alone and as the jobs of a `map`."""

import asyncio
import contextlib
import itertools
import os
import time
import uuid
from collections.abc import AsyncGenerator, Iterator, Sequence
from pathlib import Path
from typing import Any, Literal, NoReturn, TypeVar, overload

from . import _logs
from ._awaited import Answer
from ._batch_warnings import BatchWarnings
from ._ends import FINAL, REMOVED, End, Ends
from ._errors import ApiError, CiroError, JobFailed
from ._interrupts import Notice, cancel_by_key, each_async, waiting
from ._keyed import UNKNOWN_JOB, Keyed, repeats_of
from ._progress import tqdm
from ._results import AsyncResult, Download, warn_of_unused_time
from ._submission import JobId, with_checkpoint
from ._tasks import in_order
from ._transport import Transport, log

# However short the timeout, a node gets this long to tell whether the job has ended.
_LOOK_SECS = 5

# Results that one request asks for.
_RESULTS_MAX = 100

J = TypeVar("J")


class AsyncJob(JobId):
    """A job in the cluster. It continues without this object, and without the client."""

    def __init__(self, transport: Transport, ends: Ends, job_id: str, end: "asyncio.Future[End] | None" = None) -> None:
        self.id = str(uuid.UUID(job_id))
        self._transport, self._ends, self._end = transport, ends, end
        # The job of a map has the map's notice.
        self._known_notice: Notice | None = None
        # The cluster has had the job of a map. If it does not know it any more, the id is not mistyped.
        self._is_of_map = False

    async def info(self) -> dict[str, Any]:
        """All fields of the job, as in `GET /jobs/{id}`."""
        return dict(await self._transport.call("GET", f"/jobs/{self.id}", {"consistency": "linearizable"}))

    async def explain(self) -> dict[str, Any]:
        """Why the job is in its state, as in `GET /jobs/{id}/explain`. `detail` says it in a sentence."""
        return dict(await self._transport.call("GET", f"/jobs/{self.id}/explain"))

    async def cancel(self) -> None:
        """Does nothing if the job has ended."""
        try:
            await self._transport.call("DELETE", f"/jobs/{self.id}")
        except ApiError as error:
            if error.code != "already_finished" and not self._is_removed_by(error):
                raise

    async def retry(self) -> None:
        """Runs a failed job again, and with it the jobs that waited for it."""
        await self._transport.call("POST", f"/jobs/{self.id}/retry")

    async def wait(self, timeout: float | None = None) -> str:
        """Returns "completed", "failed" or "cancelled". Raises TimeoutError after `timeout` seconds.

        The job of a map is "removed" if retention has removed it before this client has seen its end.
        """
        with waiting(self._notice):
            return (await self._wait(timeout)).state

    async def result(self, timeout: float | None = None) -> AsyncResult:
        """Waits as `wait` does. Raises JobFailed unless the job has completed."""
        with waiting(self._notice):
            with self._failing_if_removed():
                return await self._result(timeout)

    @contextlib.contextmanager
    def _failing_if_removed(self) -> Iterator[None]:
        try:
            yield
        except ApiError as error:
            if not self._is_removed_by(error):
                raise
            raise self._removal() from None

    def _is_removed_by(self, error: ApiError) -> bool:
        return self._is_of_map and error.code == UNKNOWN_JOB

    def _removal(self) -> JobFailed:
        failure = JobFailed("job_removed", "retention has removed the job and its result")
        failure.job_id, failure.state = self.id, REMOVED
        return failure

    async def _result(self, timeout: float | None) -> AsyncResult:
        while True:
            end = await self._wait(timeout)
            if end.state == REMOVED:
                raise self._removal()
            query = {"min_index": end.log_index}
            if end.state == "completed":
                answer = end.result or await self._transport.call("GET", f"/jobs/{self.id}/result", query)
                return AsyncResult(self._transport, self.id, answer)
            job = await self._transport.call("GET", f"/jobs/{self.id}", query)
            # Or it was retried meanwhile.
            if job["state"] in ("failed", "cancelled"):
                raise await self._failure(job)

    async def saved(self, directory: str | os.PathLike[str], *, given_up: bool = False) -> Path:
        """Unpacks the newest checkpoint, also while the job runs. `directory` must be empty or not exist.

        With `given_up`, it is the newest one that the job has given up, because attempts failed to start from it.
        """
        tried = None
        while True:
            job = await with_checkpoint(self, self._transport)
            if given_up and "given_up" not in job:
                raise CiroError("no_checkpoint", f"job {self.id} has given up no checkpoint")
            saved = job["given_up"][0] if given_up else job["saved"]
            download = Download(self._transport, f"/files/{saved['sha256']}", saved["sha256"], saved["size"])
            try:
                return _without_answer(await download.extract(directory))
            except ApiError as error:
                # The next checkpoint may have replaced it.
                if error.code != "unknown_file" or saved == tried:
                    raise
                tried = saved

    def logs(
        self, *, follow: bool = False, stream: Literal["stdout", "stderr"] | None = None
    ) -> AsyncGenerator[str, None]:
        """The lines that the job has printed, without their ends. With `follow`, until the job has ended."""
        lines = _logs.lines(self._transport, self.id, stream, follow)
        return each_async(lines, self._notice, lambda: False) if follow else lines

    def _notice(self) -> Notice:
        if not self._known_notice:
            job = f"client.job({self.id!r})"
            self._known_notice = Notice([self.id], "", f"{job}.result()", f"{job}.cancel()")
        return self._known_notice

    def _has_ended(self) -> bool:
        """As far as this client knows."""
        return self._end is not None and self._end.done()

    async def _wait(self, timeout: float | None) -> End:
        late = TimeoutError(f"job {self.id} has not ended within {timeout} s; it continues")
        begun = time.monotonic()
        try:
            end = await asyncio.wait_for(self._expect_end(), None if timeout is None else max(timeout, _LOOK_SECS))
        except asyncio.TimeoutError:
            raise late from None
        if not end.done():
            with self._ends.reasons.watching([self], self._notice()):
                await asyncio.wait([end], timeout=None if timeout is None else timeout - (time.monotonic() - begun))
        if not end.done():
            raise late
        return end.result()

    async def _expect_end(self) -> "asyncio.Future[End]":
        end = self._end
        # A retry can undo a failure.
        if end is None or (end.done() and (end.exception() or end.result().state == "failed")):
            end = self._end = await self._read_end()
        return end

    def _expect_end_in(self, answer: Answer) -> None:
        async def read() -> End:
            line = await answer.last_line()
            if line.get("state") in FINAL:
                return End(line["state"], line["applied_index"], line.get("result"))
            # Others may wait for the same future.
            return await asyncio.shield(await self._read_end())

        self._end = self._ends.read_by(read())

    async def _read_end(self) -> "asyncio.Future[End]":
        try:
            return await self._ends.of(self.id)
        except ApiError as error:
            if not self._is_removed_by(error):
                raise
            return self._ends.expect(self.id, REMOVED, 0)

    def _completed_at(self) -> int:
        """The log index at which the job is known to have completed, or 0."""
        end = self._end
        if end is None or not end.done() or end.exception():
            return 0
        return end.result().log_index if end.result().state == "completed" else 0

    async def _check_bill(self) -> None:
        """Warns of unused time without reading the result. The job has completed, so an error here does not count."""
        with contextlib.suppress(CiroError):
            job = await self._transport.call("GET", f"/jobs/{self.id}", {"min_index": self._completed_at()}, patience=1)
            warn_of_unused_time(self._transport, self.id, job)

    async def _failure(self, job: Any) -> JobFailed:
        error = job["error"] or {"code": job["state"], "detail": ""}
        detail = "\n".join(map(_logs.last_state, error["detail"].split("\n")))
        failure = JobFailed(error["code"], detail, f"`ciro-coordinator job explain {self.id}` has more.")
        failure.job_id, failure.state = self.id, job["state"]
        failure.log = await _logs.tail(self._transport, self.id) if job["attempt"] else ""
        return failure


async def post_job(transport: Transport, ends: Ends, body: bytes, key: str, is_awaited: bool) -> AsyncJob:
    """With `is_awaited`, the result may come in the same answer."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": key}
    if not (answer := is_awaited and ends.answer()):
        return AsyncJob(transport, ends, (await transport.call("POST", "/jobs", body=body, headers=headers))["id"])
    job = AsyncJob(transport, ends, (await answer.post("/jobs", body, headers))["id"])
    job._expect_end_in(answer)
    return job


def jobs_of(transport: Transport, ends: Ends, found: Keyed) -> list[AsyncJob]:
    removed = {it: ends.expect(it, REMOVED, 0) for it in found.removed}
    return [AsyncJob(transport, ends, it, removed.get(it)) for it in found.ids]


async def _first_results(jobs: list[AsyncJob]) -> list[AsyncResult]:
    """Waits for the first job, and reads the completed ones from there on. Empty if they must be read one by one."""
    if any(job._end is None for job in jobs):
        return []
    await jobs[0].wait()
    if not (completed := list(itertools.takewhile(AsyncJob._completed_at, jobs))):
        return []
    ids, index = ",".join(job.id for job in completed), max(job._completed_at() for job in completed)
    answer = await jobs[0]._transport.call("GET", "/jobs/results", {"ids": ids, "min_index": index})
    return [AsyncResult(job._transport, job.id, it) for job, it in zip(completed, answer["results"], strict=False)]


def _without_answer(directory: Path) -> Path:
    """The checkpoint of a function that has raised an exception also has the files of its runner."""
    for name in (".ciro-results", ".ciro-bytes", ".ciro-files", ".ciro-save"):
        (directory / name).unlink(missing_ok=True)
    return directory


class JobList(Sequence[J]):
    """Jobs in the order of their inputs."""

    def __init__(self, jobs: list[J]) -> None:
        self._jobs = jobs

    def __len__(self) -> int:
        return len(self._jobs)

    @overload
    def __getitem__(self, index: int) -> J: ...
    @overload
    def __getitem__(self, index: slice) -> list[J]: ...
    def __getitem__(self, index: int | slice) -> J | list[J]:
        return self._jobs[index]

    def __repr__(self) -> str:
        return "<1 job>" if len(self) == 1 else f"<{len(self)} jobs>"


class AsyncJobs(JobList[AsyncJob]):
    def __init__(
        self,
        jobs: list[AsyncJob],
        label: str,
        progress: bool | None,
        key: str = "",
        incomplete: CiroError | None = None,
    ) -> None:
        """`incomplete` says that these are only the first jobs of their map."""
        super().__init__(jobs)
        self._key, self._incomplete = key, incomplete
        for job in jobs:
            job._is_of_map = bool(key)
        ids = [job.id for job in jobs]
        if key:
            self._use(Notice(ids, key, f"list(client.jobs({key!r}).results())", cancel_by_key(key)))
        else:
            found = f"for it in {ids!r}]"
            self._use(Notice(ids, key, f"[client.job(it).result() {found}", f"[client.job(it).cancel() {found}"))
        self._label, self._progress = label, progress
        self._warnings = BatchWarnings()

    def _use(self, notice: Notice) -> None:
        self._known_notice = notice
        for job in self._jobs:
            job._known_notice = notice

    def _notice(self) -> Notice:
        return self._known_notice

    def _has_unfinished(self) -> bool:
        return not all(map(AsyncJob._has_ended, self._jobs))

    @overload
    def results(self) -> AsyncGenerator[AsyncResult, None]: ...
    @overload
    def results(self, *, return_exceptions: bool) -> AsyncGenerator[AsyncResult | JobFailed, None]: ...
    async def results(self, *, return_exceptions: bool = False) -> AsyncGenerator[AsyncResult | JobFailed, None]:
        """The results in the order of the inputs.

        A job that did not complete raises JobFailed. With `return_exceptions`, that is yielded in its place.
        So does a job that retention has removed. A map that was not submitted to its end raises `incomplete_map`.
        """
        portions = each_async(self._portions(return_exceptions), self._notice, self._has_unfinished)
        async with contextlib.aclosing(portions):
            async for portion in portions:
                for result in portion:
                    yield result

    async def _portions(self, return_exceptions: bool) -> AsyncGenerator[Sequence[AsyncResult | JobFailed], None]:
        """The results, as many at a time as are ready."""

        async def result_of(job: AsyncJob) -> AsyncResult | JobFailed:
            try:
                return await job.result()
            except JobFailed as failure:
                if return_exceptions:
                    return failure
                raise

        if self._incomplete:
            raise self._incomplete
        done = 0
        with self._bar() as bar:
            while following := self._jobs[done : done + _RESULTS_MAX]:
                if ready := await _first_results(following):
                    done += len(ready)
                    bar.update(len(ready))
                    await self._note(ready, done)
                    yield ready
                    continue
                async with contextlib.aclosing(in_order(map(result_of, following))) as results:
                    async for result in results:
                        done += 1
                        bar.update()
                        await self._note([result], done)
                        yield [result]

    async def _note(self, results: Sequence[AsyncResult | JobFailed], done: int) -> None:
        """`done` counts these results too. The caller may never ask for a result after the last one."""
        for result in results:
            self._warnings.note(result)
        if done == len(self._jobs):
            await self._warnings.warn(done, self._jobs[0]._transport)

    def as_completed(self) -> AsyncGenerator[AsyncJob, None]:
        """The jobs as they end, however they end."""
        return each_async(self._as_completed(), self._notice, self._has_unfinished)

    async def _as_completed(self) -> AsyncGenerator[AsyncJob, None]:
        ended: asyncio.Queue[tuple[AsyncJob, asyncio.Future[End]]] = asyncio.Queue()

        async def watch(job: AsyncJob) -> None:
            (await job._expect_end()).add_done_callback(lambda end: ended.put_nowait((job, end)))

        async def next_end() -> tuple[AsyncJob, "asyncio.Future[End]"]:
            if not ended.empty():
                return ended.get_nowait()
            with self._jobs[0]._ends.reasons.watching(self._jobs, self._notice()):
                return await ended.get()

        if self._incomplete:
            log.warning("%s", self._incomplete)
        with self._bar() as bar:
            async for _ in in_order(map(watch, self._jobs)):
                pass
            for _job in self._jobs:
                job, end = await next_end()
                end.result()
                bar.update()
                yield job

    async def wait(self) -> None:
        """Waits until all have ended."""
        with waiting(self._notice):
            async for _ in self._as_completed():
                pass
            if completed := max(filter(AsyncJob._completed_at, self._jobs), key=AsyncJob._completed_at, default=None):
                await completed._check_bill()

    async def cancel(self) -> None:
        """Cancels those that have not ended, and the running repeats of a function's map."""
        await _cancel_all(self._jobs)
        await _cancel_all(await self._of_repeats())

    async def _of_repeats(self) -> list[AsyncJob]:
        if not self._key or not self._jobs:
            return []
        transport, ends = self._jobs[0]._transport, self._jobs[0]._ends
        repeats = [it async for it in repeats_of(transport, self._key)]
        return [job for it in repeats for job in AsyncJobs(jobs_of(transport, ends, it), "", False, it.key)]

    def _bar(self) -> "tqdm[NoReturn]":
        disable = None if self._progress is None else not self._progress
        return tqdm(total=len(self), desc=self._label, unit="job", disable=disable)


async def _cancel_all(jobs: list[AsyncJob]) -> None:
    async for _ in in_order(job.cancel() for job in jobs):
        pass
