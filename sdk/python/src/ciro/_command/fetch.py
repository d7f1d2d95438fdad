"""`ciro fetch`: brings the files of a run here, also while it runs."""

import argparse
from pathlib import Path

from .._amounts import currency_of
from .._errors import CiroError
from .._runs import ending
from .._runs.directory import check_directory, usual_directory
from .._runs.follow import with_last_save
from .._runs.on_worker._ciro_run.plan import FAILED
from .._runs.run import Run
from .._transport import Transport
from .common import add_names, chosen_runs, connected, directory_of


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "A run that has not ended gives the files of its last save. The exit code is 125 if files are missing."
    )
    add_names(parser)
    about = "a new or empty one; by default ~/ciro-runs/PROJECT/NAME"
    parser.add_argument("--into", type=directory_of, metavar="DIRECTORY", help=about)


async def main(arguments: argparse.Namespace) -> int:
    if arguments.into and len(arguments.names) > 1:
        raise CiroError("usage", "--into takes the files of one run", "Leave it out, or name one run.")
    async with connected() as transport:
        runs = await chosen_runs(transport, arguments.names)
        are_whole = [await _fetch(transport, run, arguments.into) for run in runs]
    return 0 if all(are_whole) else FAILED


async def _fetch(transport: Transport, run: Run, into: Path | None) -> bool:
    check_directory(into or usual_directory(run), run.id)
    run = await with_last_save(transport, run)
    if run.has_ended:
        ending.tell_end(run, await currency_of(transport))
    return await ending.bring_files(transport, run, into)
