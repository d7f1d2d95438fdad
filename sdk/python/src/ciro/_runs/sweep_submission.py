"""Submits the runs of a sweep: all of them, or none.

Invariants

* From before the first request until all runs are accepted, a file names the sweep of this command. So the same command
  completes an interrupted sweep, and starts a new one afterwards.
* A combination that has a run gets no second one. A request that is repeated has the same idempotency key.
"""

import hashlib
import json
import os
import uuid
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from .. import _own_files
from .._errors import ApiError, CiroError, Unreachable
from .._tasks import in_order
from .._transport import NO_ROOM, Retries, Transport
from . import sweeps
from .run import Run

Submission = dict[str, Any]

# A proxy before a node often takes no more than a megabyte.
_BATCH_BYTES = 900 << 10
_AT_ONCE = 8
_CANCELLED_MAX = 1000


class Unfinished(NamedTuple):
    name: str
    key: str


class Note:
    """The file that names the unfinished sweep of a command."""

    def __init__(self, command: object) -> None:
        self._path = _own_files.cache_directory() / "sweeps" / _own_files.name_for(os.getcwd(), command)

    def read(self) -> Unfinished | None:
        fields = _own_files.read_json(self._path)
        return Unfinished(*fields) if fields else None

    def write(self, sweep: Unfinished) -> None:
        _own_files.write(self._path, json.dumps(sweep).encode())

    def remove(self) -> None:
        self._path.unlink(missing_ok=True)


def new(name: str) -> Unfinished:
    return Unfinished(name, uuid.uuid4().hex)


def named(submissions: Sequence[Submission], sweep: str, earlier: Sequence[Run]) -> list[Submission]:
    """The numbers in the names follow those of the sweep's `earlier` runs."""
    numbers = (run.name.rpartition(".")[2] for run in earlier)
    first = max((int(number) for number in numbers if number.isdecimal()), default=0) + 1
    return [
        {**it, "name": f"{sweep}.{number}", "tags": [sweep], "sweep": {**it["sweep"], "name": sweep}}
        for number, it in enumerate(submissions, first)
    ]


async def submit(
    transport: Transport, sweep: Unfinished, submissions: Sequence[Submission], kept: Sequence[Run]
) -> None:
    """After a refusal it cancels the sweep's runs, except the `kept` ones. Another error leaves it unfinished."""
    # A batch takes no secrets.
    size = 1 if "secrets" in submissions[0] else max(1, _BATCH_BYTES // len(json.dumps(submissions[0])))
    requests = (_post(transport, sweep.key, batch) for batch in _batches(submissions, size))
    refusals = [refusal async for refusal in in_order(requests, _AT_ONCE) if refusal]
    if not refusals:
        return
    known = {run.id for run in kept}
    await cancel_at_once(transport, [run for run in await sweeps.runs_of(transport, sweep.name) if run.id not in known])
    raise Refused(
        refusals[0].code, f"a run was refused, so the others are cancelled: {refusals[0].detail}", refusals[0].hint
    )


class Refused(CiroError):
    """The sweep is over."""


def _batches(submissions: Sequence[Submission], size: int) -> Iterator[Sequence[Submission]]:
    return (submissions[first : first + size] for first in range(0, len(submissions), size))


async def _post(transport: Transport, key: str, batch: Sequence[Submission]) -> ApiError | None:
    """Returns the first refusal. A conflict means that an interrupted command has submitted the same runs."""
    of_batch = hashlib.sha256(json.dumps([key, [it["sweep"] for it in batch]]).encode()).hexdigest()
    retries = Retries(transport.patience)
    while True:
        refusals = [it for it in await _send(transport, of_batch, batch) if it.code != "idempotency_conflict"]
        if undecided := next((it for it in refusals if it.status >= 500), None):
            await retries.pause(Unreachable(undecided.code, undecided.detail))
        elif refusals and all(it.code in NO_ROOM for it in refusals):
            await retries.wait_for_room(refusals[0], 1)
        else:
            return next(iter(refusals), None)


async def _send(transport: Transport, key: str, batch: Sequence[Submission]) -> list[ApiError]:
    is_single = "secrets" in batch[0]
    body = json.dumps(batch[0] if is_single else batch).encode()
    headers = {"Content-Type": "application/json", "Idempotency-Key": key, "Prefer": "return=minimal"}
    try:
        answer = await transport.call("POST", "/jobs" if is_single else "/jobs/batch", body=body, headers=headers)
    except ApiError as error:
        if error.status >= 500:
            raise
        return [error]
    return [ApiError.of(it["status"], it["problem"]) for it in answer.get("results", []) if it["status"] >= 400]


async def cancel_at_once(transport: Transport, runs: Sequence[Run]) -> None:
    ids = [run.id for run in runs if not run.has_ended]
    for first in range(0, len(ids), _CANCELLED_MAX):
        body = json.dumps({"ids": ids[first : first + _CANCELLED_MAX]}).encode()
        await transport.call("POST", "/jobs/cancel", body=body, headers={"Content-Type": "application/json"})
