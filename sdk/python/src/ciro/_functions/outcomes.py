"""Reads the outcomes of a job's calls, and tells which of them are failures."""

import asyncio
import io
import tempfile
from typing import Any

from .._errors import ApiError, JobFailed, RemoteError
from .._jobs import AsyncJob
from .._results import AsyncResult
from .options import FunctionOptions
from .results import answers
from .results.origin import Origin

_RESULT_BYTES = 256 << 20


def has_failed(outcome: object) -> bool:
    """A result that only this client cannot read is no failure: its call may have succeeded, and is paid."""
    return isinstance(outcome, RemoteError | JobFailed) or is_gone(outcome)


def is_gone(outcome: object) -> bool:
    """Whether neither the cluster nor a worker has the result any more. One that is only out of reach is not gone."""
    return isinstance(outcome, ApiError) and outcome.code in ("output_gone", "file_lost")


async def outcomes_of(
    job: AsyncJob, result: AsyncResult, count: int | None, options: FunctionOptions, origin: Origin | None
) -> list[Any]:
    """The whole result is downloaded, with the function's outputs, because only that proves its digest."""
    may_unpickle = options.get("pickle_results", False) and (await job.info())["worker_trusted"]
    most = options.get("max_result_bytes", _RESULT_BYTES)
    with io.BytesIO() if result.size < 1 << 20 else tempfile.TemporaryFile() as archive:
        await result._write(archive)
        archive.seek(0)
        return await asyncio.to_thread(answers.read, archive, job.id, count, most, may_unpickle, origin)
