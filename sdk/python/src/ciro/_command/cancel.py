"""`ciro cancel`: stops a run. Its program gets SIGINT, and its files are saved."""

import argparse
import sys

from .._amounts import currency_of
from .._errors import ApiError, CiroError
from .._runs import ending
from .._runs.follow import has_command_ended
from .._runs.run import Run, read
from .._runs.screen import plain, say
from .._transport import Transport
from .common import add_names, chosen_runs, connected

# A result is small, so one that the cluster has not taken in this time is not on its way.
_RESULT_SECS = 30


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_names(parser)


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        runs = await chosen_runs(transport, arguments.names)
        if not runs[0].has_ended and not arguments.names and not _is_confirmed(runs[0]):
            say(f"{runs[0].name} continues")
            return 0
        # Otherwise a waiting run would start in place of a cancelled one.
        for run in sorted(runs, key=lambda run: run.state != "pending"):
            await _cancel_and_tell(transport, run.id)
    return 0


async def _cancel_and_tell(transport: Transport, job_id: str) -> None:
    await cancel(transport, job_id)
    run = await read(transport, job_id)
    ending.tell_end(run, await currency_of(transport))
    if run.attempt:
        say(f"`ciro fetch {run.name}` gets its files.")


def _is_confirmed(run: Run) -> bool:
    if not sys.stdin.isatty():
        raise CiroError("usage", "without a terminal, cancel needs a name", f"Your newest run here is {run.name}.")
    print(plain(f"Cancel {run.name} ({run.job['run']['command']})? [y/N] "), end="", file=sys.stderr, flush=True)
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
