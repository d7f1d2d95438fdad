"""Shows a run's output as it is printed, and says why the run waits.

Invariant: an attempt's log ends only after its last save. So whoever has waited for that end finds all of its files.
"""

import asyncio
import base64
import contextlib
import re
import sys
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any, TextIO, TypeVar

from .._errors import ApiError, CiroError, Unreachable
from .._transport import Transport
from .._wait_reasons import detail_of
from . import offers
from .run import Run, read, time_of
from .screen import Output, clock_text, is_same_place, say, size_text

T = TypeVar("T")

_POLL_SECS = 2
# An outage is reported after this time, which an election does not reach.
_QUIET_SECS = 10
# After a connection has failed for a request's whole patience.
_PAUSE_SECS = 5
_TIME = re.compile(r"\b\d{4}-[01]\d-[0-3]\dT[0-2]\d:[0-5]\d:[0-5]\d(\.\d{3})?Z")
_NO_LOG = ("no_log", "log_unreachable", "unknown_attempt")
_STEPS = ("this job is next", "to make room", "been offline", "been using", "has paused")
# Each replaces the node's sentence, or adds to it.
_REASONS = {
    "price_too_low": "{}\nCancel it, and run it with a higher --max-price or a shorter --timeout.",
    "balance_low": "{}\nIt starts when you get credit, or when other jobs release theirs.",
}


class Follower:
    """Follows one run until it has ended. A lost network only delays that."""

    def __init__(self, transport: Transport, run: Run) -> None:
        self._transport, self.run = transport, run
        self._announced, self._told = 0, set[str]()
        self._is_cut_off = False
        self._announcing = asyncio.Lock()

    async def until_end(self) -> Run:
        attempt, begun = max(self.run.attempt, 1), time.monotonic()
        printing = asyncio.ensure_future(self._print(attempt))
        try:
            while not self.run.has_ended:
                await self._refresh(wait="terminal", timeout_secs=_POLL_SECS)
                if self.run.attempt > attempt:
                    printing.cancel()
                    attempt, begun = self.run.attempt, time.monotonic()
                    printing = asyncio.ensure_future(self._print(attempt))
                await self._announce(self.run.attempt)
                if not self.run.has_ended and time.monotonic() - begun >= _POLL_SECS:
                    await self._explain()
            await _with_notice(printing, "waiting for the end of its output, and for its last save")
        finally:
            printing.cancel()
        await self._refresh(consistency="linearizable")
        return self.run

    async def _refresh(self, **query: str | int) -> None:
        path = f"/jobs/{self.run.id}"
        self.run = Run(await self._patiently(lambda: self._transport.call("GET", path, query, patience=_QUIET_SECS)))
        self._is_cut_off = False

    async def _patiently(self, call: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                return await call()
            except (Unreachable, ApiError) as error:
                if isinstance(error, ApiError) and (error.status < 500 or error.code in _NO_LOG):
                    raise
                if not self._is_cut_off:
                    say(f"the cluster does not answer ({error.detail}); the run continues, and ciro keeps trying")
                self._is_cut_off = True
            await asyncio.sleep(_PAUSE_SECS)

    async def _print(self, attempt: int) -> None:
        async def part_of(query: dict[str, str | int]) -> Any:
            part = await self._patiently(lambda: log_part(self._transport, self.run.id, query))
            if part["data"]:
                await self._announce(attempt)
            return part

        log = Log(part_of, attempt, follows=True)
        while True:
            had_ended = self.run.has_ended
            try:
                return await log.show()
            except ApiError as error:
                if error.code not in _NO_LOG:
                    raise
            if had_ended:
                return
            await asyncio.sleep(0 if self.run.has_ended else _POLL_SECS)

    async def _announce(self, attempt: int) -> None:
        """Names an attempt's machine once, before its output."""
        async with self._announcing:
            if attempt <= self._announced:
                return
            run = await self._patiently(lambda: read(self._transport, self.run.id))
            if run.attempt == attempt and run.machine():
                how = "continues from its last save" if "saved" in run.job else "starts again"
                offer = await offers.of_worker_of(self._transport, run.job)
                gpu = f" ({offers.gpu_text(offer)})" if offer else ""
                say(f"{run.name} {how if self._announced else 'runs'} on {run.machine()}{gpu}")
                self._announced = attempt

    async def _explain(self) -> None:
        """Tells each reason for waiting once, and each step of the worker, such as a pull."""
        with contextlib.suppress(CiroError):
            if self.run.state == "pending":
                found = await self._transport.call("GET", f"/jobs/{self.run.id}/explain", patience=0)
                if found["state"] == "pending":
                    self._tell_once(_news(self.run, found), await wait_text(self.run, found, self._transport))
            elif "container" in self.run.job and "pull" not in self._told:
                status = await self._transport.call("GET", f"/jobs/{self.run.id}/status", patience=0)
                if "pull" in (status["progress_message"] or ""):
                    self._tell_once("pull", "the worker pulls the image")

    def _tell_once(self, key: str, text: str) -> None:
        if key not in self._told:
            self._told.add(key)
            say(text)


async def wait_text(run: Run, explanation: dict[str, Any], transport: Transport) -> str:
    reason = _REASONS.get(explanation["reason"], "{}").format(await detail_of(explanation, transport))
    reason = _TIME.sub(lambda found: clock_text(time_of(found[0])), reason)
    if explanation["reason"] == "balance_low" and run.is_interrupted():
        again = f"`ciro cancel {run.name}`, and start it again with `--from {run.name}` and without --timeout"
        reason += f"\nTo continue with the time that the balance pays for, run {again}."
    if advice := _on_smaller_worker(run, explanation):
        reason += f"\n{advice}"
    return f"{run.name} waits{' to continue' * run.is_interrupted()}: {reason}"


def _on_smaller_worker(run: Run, explanation: dict[str, Any]) -> str:
    """The defaults of a run were sized at its submission, so a PC that has come since may be too small for them."""
    if explanation["reason"] not in ("no_worker_available", "no_worker_fits"):
        return ""
    gpus = (run.job.get("resources") or {}).get("gpus", 0)
    for worker in explanation["workers"]:
        is_free = worker["state"] == "online" and worker.get("gpus", {}).get("free", 0) >= gpus
        if is_free and [it["requirement"] for it in worker["misfits"]] == ["resources"]:
            name = explanation.get("worker_names", {}).get(worker["worker_id"]) or worker["worker_id"][-8:]
            misfit = worker["misfits"][0]
            again = (
                f"with `--from {run.name} --memory SIZE`" if run.is_interrupted() else "with the defaults, which shrink"
            )
            return (
                f"{name} is free, but has {misfit['offered']}, and the run asks for {misfit['wanted']}. If that is "
                f"enough, run `ciro cancel {run.name}` and start it again {again}."
            )
    return ""


def _news(run: Run, explanation: dict[str, Any]) -> str:
    """A wait is told again when this changes: when the run becomes the next one, but not at each step towards that."""
    steps = [step for step in _STEPS if step in explanation["detail"]]
    return f"{run.attempt} {explanation['reason']} {steps} {bool(_on_smaller_worker(run, explanation))}"


class Log:
    """The log of one attempt, and how much of it was shown."""

    def __init__(self, part_of: Callable[[dict[str, str | int]], Awaitable[Any]], attempt: int, follows: bool) -> None:
        self._part_of, self._attempt, self._follows = part_of, attempt, follows
        self._outputs = _both_streams()
        if is_same_place(sys.stdout, sys.stderr):
            self._outputs = {"merged": Output(sys.stdout)}
        self._offsets: dict[str, int] = {}

    async def show(self) -> None:
        """After an error, another call continues at the same bytes."""
        try:
            await self._show_streams()
        except ApiError as error:
            # The worker no longer knows the order of a long log.
            if error.code != "no_log" or "merged" not in self._outputs or self._offsets.get("merged"):
                raise
            self._outputs = _both_streams()
            await self._show_streams()

    async def _show_streams(self) -> None:
        tasks = [asyncio.ensure_future(self._show(stream, output)) for stream, output in self._outputs.items()]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def _show(self, stream: str, output: Output) -> None:
        async for part in self._parts(stream):
            if dropped := part["offset"] - self._offsets.get(stream, 0):
                say(f"{size_text(dropped)} of the output are skipped here; ciro-output.log among its files has all")
            output.write(base64.b64decode(part["data"]))
            self._offsets[stream] = part["next_offset"]

    async def _parts(self, stream: str) -> AsyncGenerator[Any, None]:
        query: dict[str, str | int] = {"attempt": self._attempt, "stream": stream, "follow": str(self._follows).lower()}
        size = None
        while True:
            part = await self._part_of({**query, "offset": self._offsets.get(stream, 0)})
            yield part
            # A run may print faster than this reads.
            size = part["size"] if size is None else size
            if part["ended"] or (not self._follows and part["next_offset"] >= size):
                return


def _both_streams() -> dict[str, Output]:
    streams: dict[str, TextIO] = {"stdout": sys.stdout, "stderr": sys.stderr}
    return {name: Output(stream) for name, stream in streams.items()}


async def log_part(transport: Transport, job_id: str, query: dict[str, str | int]) -> Any:
    return await transport.call("GET", f"/jobs/{job_id}/logs", {**query, "format": "json"})


async def has_command_ended(transport: Transport, run: Run) -> bool:
    """Whether the worker has finished the attempt, although the cluster may still be copying its result."""
    with contextlib.suppress(CiroError):
        if run.state == "running":
            return await _has_log_ended(transport, run, waits=False)
    return False


async def with_last_save(transport: Transport, run: Run) -> Run:
    """A cancelled run saves after its job has ended. The worker gives that up if no bytes move."""

    async def until_log_ends() -> None:
        while not await _has_log_ended(transport, run, waits=True):
            pass

    if run.state != "cancelled" or not run.attempt:
        return run
    with contextlib.suppress(ApiError):
        await _with_notice(asyncio.ensure_future(until_log_ends()), f"waiting for the last save of {run.name}")
    return await read(transport, run.id)


async def _has_log_ended(transport: Transport, run: Run, waits: bool) -> bool:
    query: dict[str, str | int] = {"attempt": run.attempt, "stream": "stderr"}
    part = await log_part(transport, run.id, query)
    if not part["ended"]:
        part = await log_part(transport, run.id, {**query, "offset": part["size"], "follow": str(waits).lower()})
    return bool(part["ended"])


async def _with_notice(task: "asyncio.Future[None]", notice: str) -> None:
    if not (await asyncio.wait([task], timeout=_POLL_SECS))[0]:
        say(notice)
    await task
