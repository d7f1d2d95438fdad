"""A run as the cluster shows it, and how the user's runs are found."""

import asyncio
import contextlib
import datetime
import re
import time
import uuid
from collections.abc import AsyncGenerator
from typing import Any, NamedTuple

from .._ends import FINAL
from .._errors import ApiError, CiroError
from .._transport import Transport
from .combinations import Values, label_of
from .on_worker._ciro_run.plan import part_directory

# It is also the name of a directory on any system.
NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?")
_PAGE = 100


class Run:
    """`job` has the fields of `GET /jobs/{id}` at some moment."""

    def __init__(self, job: dict[str, Any]) -> None:
        self.job = job
        self.id: str = job["id"]
        self.name: str = job.get("name") or job["id"]
        self.project: str = job["run"]["project"]
        self.state: str = job["state"]
        self.attempt: int = job["attempt"]
        self.has_ended = self.state in FINAL
        self.sweep: str | None = job.get("sweep", {}).get("name")

    def parts(self) -> list["Part"]:
        return [Part(self, number) for number in range(len(self.job["sweep"]["values"]) if self.sweep else 1)]

    def position(self) -> tuple[int, int, str]:
        """Sorts by age. The names of runs that were submitted together end with their numbers."""
        return int(self.job["submitted_index"]), len(self.name), self.name

    def machine(self) -> str:
        """Empty while it has none."""
        return str(self.job.get("worker_name") or (self.job["worker_id"] or "")[-8:])

    def is_interrupted(self) -> bool:
        """Whether it waits to continue from a save of its own, as it does after a preemption."""
        return self.state == "pending" and bool((self.job.get("saved") or {}).get("attempt")) and not self.machine()

    def awaits_fetch(self) -> bool:
        """Whether the cluster keeps its files until their fetch is confirmed."""
        return self.job.get("files_fetched") is False and "files_expire_at" not in self.job

    def seconds(self) -> float | None:
        """Of its last attempt."""
        if not self.job["assigned_at"]:
            return None
        end = time_of(self.job["finished_at"]) if self.job["finished_at"] else time.time()
        return max(0, end - time_of(self.job["assigned_at"]))

    def error_code(self) -> str:
        return str(self.job["error"]["code"]) if self.state == "failed" and self.job["error"] else ""

    def exit_code(self) -> int | None:
        """Of its command, if that has ended the run."""
        if self.error_code() in ("exit_code", "signal", "out_of_memory"):
            code = self.job["error"].get("exit_code")
            return int(code) if code in range(1, 256) else None
        return 0 if self.state == "completed" else None


class Part(NamedTuple):
    """One command of a run. Only a run of a sweep can have several."""

    run: Run
    number: int

    def has_neighbours(self) -> bool:
        return bool(self.run.sweep) and len(self.run.job["sweep"]["values"]) > 1

    def id(self) -> str:
        return f"{self.run.id}/{self.number}" if self.has_neighbours() else self.run.id

    def values(self) -> Values:
        texts = self.run.job["sweep"]["values"][self.number] if self.run.sweep else []
        return dict(text.split("=", 1) for text in texts)

    def label(self) -> str:
        return label_of(self.values()) or self.run.name

    def directory_in_archive(self) -> str:
        return part_directory(self.number) if self.has_neighbours() else ""


def time_of(text: str) -> float:
    return datetime.datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()


async def read(transport: Transport, job_id: str, **query: str | int) -> Run:
    return Run(await transport.call("GET", f"/jobs/{job_id}", query or {"consistency": "linearizable"}))


async def own_runs(transport: Transport, **filters: str | int) -> AsyncGenerator[Run, None]:
    """The runs of this client that match the filters of `GET /jobs`. With `order="newest"`, only those in memory."""
    client = (await transport.call("GET", "/access/me"))["client"]
    query: dict[str, str | int] = {"run": "true", "state": "all", "limit": _PAGE, "consistency": "linearizable"}
    query |= filters | ({"client": client} if client else {})
    while True:
        page = await transport.call("GET", "/jobs", query)
        for job in page["jobs"]:
            if job["client"] == client:
                yield Run(job)
        if not page["next_cursor"]:
            return
        query["cursor"] = page["next_cursor"]


async def unfetched(transport: Transport, **query: str) -> dict[str, Any]:
    """Returns the answer of `GET /files/runs` with only this client's runs. An administrator sees those of all."""
    asked = transport.call("GET", "/files/runs", dict(query))
    caller, listed = await asyncio.gather(transport.call("GET", "/access/me"), asked)
    return {**listed, "runs": [run for run in listed["runs"] if run["client"] == caller["client"]]}


async def newest(transport: Transport, project: str | None = None, **filters: str) -> Run | None:
    """Among the jobs in memory."""
    async with contextlib.aclosing(own_runs(transport, order="newest", **filters)) as runs:
        async for run in runs:
            if project in (None, run.project):
                return run
    return None


async def named(transport: Transport, name: str) -> Run:
    """`name` may also be the id of the run's job."""
    if run := await newest(transport, name=name):
        return run
    if older := [run async for run in own_runs(transport, name=name)]:
        return max(older, key=Run.position)
    with contextlib.suppress(ValueError, KeyError, ApiError):
        return await read(transport, str(uuid.UUID(name)))
    raise CiroError("unknown_run", f"you have no run with the name {name}", "`ciro ps` lists your runs.")
