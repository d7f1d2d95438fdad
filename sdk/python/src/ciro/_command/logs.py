"""`ciro logs`: shows the output of a run."""

import argparse
import functools

from .._amounts import currency_of
from .._errors import ApiError, CiroError
from .._runs import ending
from .._runs.follow import Follower, Log, log_part
from .._runs.on_worker._ciro_run.plan import FAILED, LOG
from .._runs.run import Run
from .._runs.screen import plain, say
from .._transport import Transport
from . import sweep
from .common import add_name, chosen, connected


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_name(parser)
    about = (
        "continue until the run has ended, and exit with its code. Ctrl-C leaves it running. A sweep shows its progress"
    )
    parser.add_argument("-f", "--follow", action="store_true", help=about)


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        found = await chosen(transport, arguments.name)
        if found.is_sweep and arguments.follow:
            return await sweep.follow(transport, found.name, await currency_of(transport), None, set())
        if found.is_sweep:
            return await _show_all(transport, found.runs)
        run = found.runs[0]
        if run.attempt > 1:
            say(f"this is attempt {run.attempt}; after `ciro fetch {run.name}`, {LOG} has the saved earlier output")
        if arguments.follow and not run.has_ended:
            run = await Follower(transport, run).until_end()
        else:
            await _show(transport, run)
        if not arguments.follow:
            return 0
        outcome = ending.tell_end(run, await currency_of(transport))
        if run.attempt:
            say(f"`ciro fetch {run.name}` gets its files.")
        return outcome.exit_code


async def _show_all(transport: Transport, runs: list[Run]) -> int:
    """One log that cannot be read does not hide the others."""
    code = 0
    for run in runs:
        print(plain(f"==> {run.name}: {'; '.join(part.label() for part in run.parts())} <=="), flush=True)
        try:
            await _show(transport, run)
        except CiroError as error:
            code = FAILED
            say(f"warning: {error.detail}. {error.hint}")
    return code


async def _show(transport: Transport, run: Run) -> None:
    if not run.attempt:
        return say(f"{run.name} has not started")
    try:
        await Log(functools.partial(log_part, transport, run.id), run.attempt, follows=False).show()
    except ApiError as error:
        if error.code not in ("no_log", "log_unreachable"):
            raise
        hint = f"`ciro fetch {run.name}` gets the output up to its last save, as the file {LOG}."
        raise CiroError(
            error.code, f"its worker does not answer, or no longer has the log of {run.name}", hint
        ) from None
