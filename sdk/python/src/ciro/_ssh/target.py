"""Finds the job that a person wants to enter, and waits until it runs."""

import contextlib
import uuid
from typing import Any

from .._ends import FINAL
from .._errors import ApiError, CiroError
from .._runs.screen import say
from .._transport import Transport
from .._wait_reasons import detail_of

_POLL_SECS = 1


async def find(transport: Transport, name: str) -> dict[str, Any]:
    """The job with this id, or the caller's one with this name or short id. It need not be a run."""
    with contextlib.suppress(ValueError):
        return await _read(transport, str(uuid.UUID(name)))
    client = (await transport.call("GET", "/access/me"))["client"]
    for key, state in [("name", "active"), ("id", "active"), ("name", "all")]:
        query = {key: name, "state": state, "order": "newest", "consistency": "linearizable"}
        # Most names are no ids, which a node refuses.
        with contextlib.suppress(*[ApiError] * (key == "id")):
            page = await transport.call("GET", "/jobs", query | ({"client": client} if client else {}))
            if state == "active" and len(page["jobs"]) > 1:
                raise CiroError("ambiguous", f"several of your unfinished jobs match {name}", "Name the job by its id.")
            if page["jobs"]:
                return dict(page["jobs"][0])
    raise CiroError("unknown_job", f"you have no job with the name {name}", "`ciro ps` lists your runs.")


async def _read(transport: Transport, job_id: str, **query: str | int) -> dict[str, Any]:
    return dict(await transport.call("GET", f"/jobs/{job_id}", query or {"consistency": "linearizable"}))


async def after_a_moment(transport: Transport, job: dict[str, Any]) -> dict[str, Any]:
    return await _read(transport, job["id"], wait="terminal", timeout_secs=_POLL_SECS)


def name_of(job: dict[str, Any]) -> str:
    return str(job.get("name") or job["id"])


async def until_running(transport: Transport, job: dict[str, Any]) -> dict[str, Any]:
    """Says once for each reason why the job waits."""
    if "ssh" not in job:
        hint = "That was the choice at its submission: `ciro run` had --no-ssh, or `job submit` lacked --ssh."
        raise CiroError("ssh_not_permitted", f"{name_of(job)} does not permit SSH", hint)
    told: set[str] = set()
    while job["state"] != "running":
        if job["state"] in FINAL:
            hint = f"`ciro shell --from {name_of(job)}` opens a shell beside its files." if "run" in job else ""
            raise CiroError("not_running", f"{name_of(job)} has ended: it is {job['state']}", hint)
        job = await after_a_moment(transport, job)
        if job["state"] == "pending":
            found = await transport.call("GET", f"/jobs/{job['id']}/explain")
            if found["state"] == "pending" and found["reason"] not in told:
                told.add(found["reason"])
                say(f"{name_of(job)} waits: {await detail_of(found, transport)}")
    return job
