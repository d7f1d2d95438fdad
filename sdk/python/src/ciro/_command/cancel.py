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
from .common import add_name, chosen_run, connected

# A result is small, so one that the cluster has not taken in this time is not on its way.
_RESULT_SECS = 30


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_name(parser)


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        run = await chosen_run(transport, arguments.name)
        if not run.has_ended and not arguments.name and not _is_confirmed(run):
            say(f"{run.name} continues")
            return 0
        await cancel(transport, run.id)
        run = await read(transport, run.id)
        ending.tell_end(run, await currency_of(transport))
        if run.attempt:
            say(f"`ciro fetch {run.name}` gets its files.")
    return 0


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
