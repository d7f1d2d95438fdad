"""`ciro cancel`: stops a run. Its program gets SIGINT, and its files are saved."""

import argparse
import sys
from collections.abc import Sequence

from .._amounts import currency_of
from .._errors import ApiError, CiroError
from .._runs import ending
from .._runs.follow import has_command_ended
from .._runs.run import Run, read
from .._runs.screen import counted, plain, say
from .._runs.sweep_submission import cancel_at_once
from .._runs.sweeps import Chosen
from .._tasks import in_order
from .._transport import Transport
from .common import add_names, all_chosen, connected

# A result is small, so one that the cluster has not taken in this time is not on its way.
_RESULT_SECS = 30


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_names(parser)


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        chosen = await all_chosen(transport, arguments.names)
        runs = [run for it in chosen for run in it.runs]
        if not all(run.has_ended for run in runs) and not arguments.names and not _is_confirmed(chosen[0]):
            say(f"{chosen[0].name} continues")
            return 0
        await cancel_all(transport, runs)
        for it in chosen:
            if it.is_sweep:
                count = sum(not run.has_ended for run in it.runs)
                say(f"{counted(count, 'run')} of {it.name} had not ended. `ciro fetch {it.name}` gets the files.")
            else:
                await _tell_end(transport, it.runs[0].id)
    return 0


async def cancel_all(transport: Transport, runs: Sequence[Run]) -> None:
    """The waiting ones come first. Otherwise they would start in place of the others."""
    await cancel_at_once(transport, [run for run in runs if run.state == "pending"])
    others = [run for run in runs if not run.has_ended and run.state != "pending"]
    async for _ in in_order(cancel(transport, run.id) for run in others):
        pass


async def _tell_end(transport: Transport, job_id: str) -> None:
    run = await read(transport, job_id)
    ending.tell_end(run, await currency_of(transport))
    if run.attempt:
        say(f"`ciro fetch {run.name}` gets its files.")


def _is_confirmed(chosen: Chosen) -> bool:
    if not sys.stdin.isatty():
        raise CiroError("usage", "without a terminal, cancel needs a name", f"Your newest run here is {chosen.name}.")
    what = counted(len(chosen.runs), "run") if chosen.is_sweep else chosen.runs[0].job["run"]["command"]
    print(plain(f"Cancel {chosen.name} ({what})? [y/N] "), end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


async def cancel(transport: Transport, job_id: str) -> None:
    """A cancel would discard the result of a command that has just succeeded, so such a run gets time to complete."""
    if await has_command_ended(transport, await read(transport, job_id)):
        await read(transport, job_id, wait="terminal", timeout_secs=_RESULT_SECS)
    try:
        await transport.call("DELETE", f"/jobs/{job_id}")
    except ApiError as error:
        if error.code != "already_finished":
            raise
