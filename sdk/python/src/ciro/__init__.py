"""A client for ciro-coordinator. `Client` blocks; `AsyncClient` is the same for asyncio."""

from ._balance import Balance
from ._blocking import Client, Job, Jobs, Result
from ._client import AsyncClient
from ._errors import ApiError, CiroError, JobFailed, RemoteError, SubmissionRefused, Unreachable, VerificationError
from ._functions.blocking import Call, Calls, Function
from ._functions.calls import AsyncCall, AsyncCalls
from ._functions.executor import Executor
from ._functions.function import AsyncFunction
from ._functions.options import FunctionOptions
from ._functions.pool import Pool
from ._jobs import AsyncJob, AsyncJobs
from ._results import AsyncResult
from ._statement import Statement, StatementEntry
from ._submission import Input, JobOptions, Url

__all__ = [
    "ApiError",
    "AsyncCall",
    "AsyncCalls",
    "AsyncClient",
    "AsyncFunction",
    "AsyncJob",
    "AsyncJobs",
    "AsyncResult",
    "Balance",
    "Call",
    "Calls",
    "CiroError",
    "Client",
    "Executor",
    "Function",
    "FunctionOptions",
    "Input",
    "Job",
    "JobFailed",
    "JobOptions",
    "Jobs",
    "Pool",
    "RemoteError",
    "Result",
    "Statement",
    "StatementEntry",
    "SubmissionRefused",
    "Unreachable",
    "Url",
    "VerificationError",
]
