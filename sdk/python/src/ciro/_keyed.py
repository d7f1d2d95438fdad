"""Finds the jobs of a map by its key, and tells whether they are all of it."""

import hashlib
import math
from collections.abc import AsyncGenerator
from typing import Any, NamedTuple

from ._errors import ApiError, CiroError
from ._transport import Transport

UNKNOWN_JOB = "unknown_job"


class MapSize(NamedTuple):
    """The label `map_size`. In a map without a function, each input counts as a call."""

    calls: int
    per_job: int

    @property
    def jobs(self) -> int:
        return math.ceil(self.calls / self.per_job)

    def counts(self) -> list[int]:
        """The number of calls in each job."""
        return [min(self.per_job, self.calls - first) for first in range(0, self.calls, self.per_job)]


class Keyed(NamedTuple):
    """The jobs that a map has submitted, in their order. `ids` includes those that retention has `removed`."""

    key: str
    ids: list[str]
    removed: set[str]

    def kept(self) -> list[str]:
        return [it for it in self.ids if it not in self.removed]


def key_at(key: str, position: int) -> str:
    """The `Idempotency-Key` of the request that begins at this position of a map."""
    return f"{hashlib.sha256(key.encode()).hexdigest()}-{position}"


def key_of_repeat(key: str) -> str:
    return hashlib.sha256(f"{key} repeat".encode()).hexdigest()


async def find_map(transport: Transport, key: str) -> Keyed:
    found = Keyed(key, [], set())
    while True:
        query = {"key": key_at(key, len(found.ids)), "consistency": "linearizable"}
        answer = await transport.call("GET", "/jobs/keyed", query)
        if not answer["all_ids"]:
            return found
        found.ids.extend(answer["all_ids"])
        found.removed.update(answer["removed_ids"])


async def repeats_of(transport: Transport, key: str) -> AsyncGenerator[Keyed, None]:
    """The maps that have repeated the failed calls of this one, the oldest first."""
    while (repeat := await find_map(transport, key := key_of_repeat(key))).ids:
        yield repeat


async def submission_of(transport: Transport, job_id: str) -> dict[str, Any]:
    """Empty if the job has been removed."""
    try:
        return dict(await transport.call("GET", f"/jobs/{job_id}/submission"))
    except ApiError as error:
        if error.status != 404:
            raise
        return {}


def size_in(submission: dict[str, Any]) -> MapSize | None:
    label = submission.get("map_size")
    return MapSize(label["calls"], label["per_job"]) if label else None


async def size_of(transport: Transport, found: Keyed) -> MapSize | None:
    """It asks the last job, because a later map with the same key may have had more inputs."""
    for job_id in reversed(found.kept()):
        if submission := await submission_of(transport, job_id):
            size = size_in(submission)
            return size if size and size.jobs >= len(found.ids) else None
    return None


def error_if_incomplete(found: Keyed, size: MapSize | None) -> CiroError | None:
    if not size or len(found.ids) == size.jobs:
        return None
    submitted = f"only {len(found.ids) * size.per_job} of {size.calls} calls"
    hint = f"The same map with key={found.key!r} continues it, and runs no call twice."
    return CiroError("incomplete_map", f"{submitted} of the map with the key {found.key!r} were submitted", hint)
