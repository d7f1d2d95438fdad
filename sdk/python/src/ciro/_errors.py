"""The exceptions of the package. Each has a stable `code`, a `detail` and a `hint`."""

import contextlib
import pickle
from collections.abc import Mapping, Sequence
from typing import Any

from typing_extensions import Self

# It ends each refusal of a function that a whole program on one worker would not meet.
OR_RUN = "Or run the whole program unchanged on one worker: ciro run python SCRIPT"


class CiroError(Exception):
    """The base of all errors of this package."""

    def __init__(self, code: str, detail: str, hint: str = "") -> None:
        super().__init__(code, detail, hint)
        self.code, self.detail, self.hint = code, detail, hint

    def __str__(self) -> str:
        return f"{self.detail} ({self.code})" + (f"\n{self.hint}" if self.hint else "")


class ApiError(CiroError):
    """A node has refused a request. `field` names the wrong field, if there is one."""

    status: int
    field: str | None

    @classmethod
    def of(cls, status: int, problem: Mapping[str, Any]) -> Self:
        error = cls(problem["code"], problem.get("detail", ""), problem.get("hint") or "")
        error.status, error.field = status, problem.get("field")
        return error


class SubmissionRefused(ApiError):
    """An input of `map` was refused. The jobs in `accepted` exist and continue."""

    index: int
    accepted: list[str]


class Unreachable(CiroError):
    """No node has answered for too long. A write may have been done; repeat it with the same `key`."""


def is_outage(error: BaseException) -> bool:
    """Whether the cluster serves no request now. The codes that are left out are about one worker."""
    if isinstance(error, ApiError):
        return error.status in (502, 503, 504) and error.code not in ("output_damaged", "output_unreachable")
    return isinstance(error, Unreachable)


def first_of(names: Sequence[str], most: int) -> str:
    """A list for a message, such as "a, b and 3 more"."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(names[:most]) + more


class VerificationError(CiroError):
    """A digest, a signature, a node's certificate or the answer to a function call is wrong."""


class RemoteError(CiroError):
    """A function has raised an exception. If its class is imported here, this is an instance of that too."""

    job_id: str = ""
    traceback: str = ""

    def __str__(self) -> str:
        return f"in job {self.job_id}:\n{self.traceback}" + (f"\n{self.hint}" if self.hint else "")

    def __reduce__(self) -> tuple[Any, ...]:
        return RemoteError, (self.code, self.detail), vars(self)


class JobFailed(CiroError):
    """A job has failed or was cancelled, or retention has removed the job of a map (`job_removed`).

    `log` is the end of its standard error, as far as a worker still has it.
    """

    job_id: str = ""
    state: str = ""
    log: str = ""

    def __str__(self) -> str:
        # Secrets are hidden in the detail, but not in the log. Tracebacks go to CI logs and error trackers.
        return f"job {self.job_id} is {self.state} ({self.code}): {self.detail.rstrip()}\n{self.hint}"


class CannotTravel(TypeError, pickle.PicklingError):
    """A value cannot go to a worker. It has the classes of both errors that pickling raises."""

    def __str__(self) -> str:
        return f"{super().__str__()}.\n{OR_RUN}"


class _WithoutFrames(contextlib.ContextDecorator):
    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _frames: object) -> None:
        if isinstance(error, CiroError | CannotTravel):
            error.__traceback__ = None


# An error that says its cause then has only the frames of the caller. Python 3.10 puts the others back.
without_our_frames = _WithoutFrames()
