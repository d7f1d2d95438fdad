"""Follows the runs of a sweep, and fetches each one when it ends. A lost network only delays that."""

import asyncio
import contextlib
from pathlib import Path

from .._amounts import Currency
from .._ends import Ends
from .._errors import ApiError, CiroError, Unreachable
from .._transport import Transport
from . import ending, record, sweeps
from .directory import directory_for, record_in
from .fetch import Fetched
from .follow import wait_text, with_last_save
from .outcome import of_part
from .run import Part, Run, read
from .screen import duration_text, say

_QUIET_SECS = 3
_PAUSE_SECS = 5


class Collector:
    """Fetches runs of one sweep, and says one line about each command."""

    def __init__(self, transport: Transport, currency: Currency, into: Path | None) -> None:
        self._transport, self._into = transport, into
        self._records = record.Writer(transport, currency)
        self._told = set[str]()
        self._has_told_use = False
        self.is_whole = True

    def has(self, run: Run) -> bool:
        """Whether its last files are here."""
        records = [record_in(directory_for(part, self._into)) for part in run.parts()]
        return not run.awaits_fetch() and all(it.get("has_ended") and not it.get("lacks_saved_files") for it in records)

    async def fetch(self, run: Run, progress: str = "") -> None:
        """An error is told, and does not keep the other runs from being fetched."""
        run = await with_last_save(self._transport, run)
        all_fetched: list[Fetched | None] = [None] * len(run.parts())
        try:
            if run.attempt:
                all_fetched = await ending.fetch_with_records(self._transport, run, self._into, self._records)
        except CiroError as error:
            self.is_whole = False
            return say(f"warning: {error.detail}. {error.hint}")
        for part in run.parts():
            await self._tell(part, all_fetched[part.number], progress)

    async def _tell(self, part: Part, fetched: Fetched | None, progress: str) -> None:
        run, advice = part.run, []
        if run.has_ended:
            outcome = of_part(part, fetched.end if fetched else None)
            seconds = fetched.end.get("seconds", run.seconds()) if fetched and fetched.end else run.seconds()
            where = " before it started" if seconds is None else f" after {duration_text(seconds)} on {run.machine()}"
            say(f"{progress}{part.label()} {outcome.phrase}{where} ({run.name})")
            advice.append(outcome.hint)
            if fetched and outcome.exit_code:
                advice.append(await ending.on_failure(self._transport, run, fetched))
        elif fetched:
            say(f"warning: {part.label()} has not ended, so these are the files of its last save ({run.name})")
        if fetched and run.state == "completed" and not self._has_told_use:
            self._has_told_use = True
            advice += await ending.on_use(self._transport, run, fetched)
        losses = ending.losses_of(run, fetched)
        self.is_whole &= not losses
        doubts = ["a file that it was writing at its end may be incomplete"] * bool(fetched and not fetched.is_whole)
        for loss in [*losses, *doubts]:
            say(f"warning: {part.label()}: {loss}")
        for text in [*advice, *(f"warning: {note}" for note in (fetched and fetched.notes) or [])]:
            self._tell_once(text)

    def _tell_once(self, text: str) -> None:
        if text and text not in self._told:
            self._told.add(text)
            say(text)


class SweepFollower:
    def __init__(self, transport: Transport, sweep: str, collector: Collector, skipped: set[str]) -> None:
        """The runs with the `skipped` ids had ended before."""
        self._transport, self._sweep, self._collector = transport, sweep, collector
        self._skipped, self._done = skipped, set[str]()
        self._state = ""

    async def until_end(self) -> None:
        while True:
            try:
                return await self._follow()
            except (Unreachable, ApiError) as error:
                if isinstance(error, ApiError) and error.status < 500:
                    raise
                self._tell_state("cut off", "the cluster does not answer; the sweep continues, and ciro keeps trying")
            await asyncio.sleep(_PAUSE_SECS)

    async def _follow(self) -> None:
        ends = Ends(self._transport)
        try:
            async with ends.listening() as is_unbroken:
                runs = [
                    run for run in await sweeps.runs_of(self._transport, self._sweep) if run.id not in self._skipped
                ]
                if not is_unbroken():
                    raise Unreachable("unreachable", "the stream of events has a gap")
                left = [run for run in runs if run.id not in self._done]
                awaited = {ends.expect(run.id, run.state, run.position()[0]): run for run in left}
            while awaited:
                ended, _ = await asyncio.wait(awaited, timeout=_QUIET_SECS, return_when=asyncio.FIRST_COMPLETED)
                for end in sorted(ended, key=lambda it: awaited[it].position()):
                    end.result()
                    run = await read(self._transport, awaited.pop(end).id)
                    await self._collector.fetch(run, f"[{len(self._done) + 1}/{len(runs)}] ")
                    self._done.add(run.id)
                if not ended:
                    await self._explain(next(iter(awaited.values())))
        finally:
            await ends.close()

    async def _explain(self, oldest: Run) -> None:
        """Tells how many runs are running when that changes, and why they wait if none is."""
        with contextlib.suppress(CiroError):
            counts = (await self._transport.call("GET", "/jobs/summary", {"tag": self._sweep}, patience=0))["counts"]
            if running := counts["assigned"] + counts["running"]:
                return self._tell_state(str(running), f"{running} running, {counts['pending']} waiting")
            found = await self._transport.call("GET", f"/jobs/{oldest.id}/explain", patience=0)
            if found["state"] == "pending":
                self._tell_state(found["reason"], await wait_text(oldest, found, self._transport))

    def _tell_state(self, state: str, text: str) -> None:
        if state != self._state:
            self._state = state
            say(text)
