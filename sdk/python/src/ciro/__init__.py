"""A client for ciro-coordinator. `Client` blocks; `AsyncClient` is the same for asyncio."""

from ._blocking import Client, Job, Jobs, Result
from ._client import AsyncClient
from ._errors import ApiError, CiroError, JobFailed, SubmissionRefused, Unreachable, VerificationError
from ._jobs import AsyncJob, AsyncJobs
from ._results import AsyncResult
from ._submission import Input, JobOptions

__all__ = [
    "ApiError",
    "AsyncClient",
    "AsyncJob",
    "AsyncJobs",
    "AsyncResult",
    "CiroError",
    "Client",
    "Input",
    "Job",
    "JobFailed",
    "JobOptions",
    "Jobs",
    "Result",
    "SubmissionRefused",
    "Unreachable",
    "VerificationError",
]
