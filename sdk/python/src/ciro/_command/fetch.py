"""`ciro fetch`: brings the files of a run here, also while it runs."""

import argparse

from .._amounts import currency_of
from .._runs import ending, fetch
from .._runs.follow import with_last_save
from .._runs.on_worker._ciro_run.plan import FAILED
from .common import add_name, chosen_run, connected, directory_of


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "A run that has not ended gives the files of its last save. The exit code is 125 if files are missing."
    )
    add_name(parser)
    about = "a new or empty one; by default ~/ciro-runs/PROJECT/NAME"
    parser.add_argument("--into", type=directory_of, metavar="DIRECTORY", help=about)


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        run = await chosen_run(transport, arguments.name)
        fetch.check_directory(arguments.into or fetch.usual_directory(run), run.id)
        run = await with_last_save(transport, run)
        if run.has_ended:
            ending.tell_end(run, await currency_of(transport))
        return 0 if await ending.bring_files(transport, run, arguments.into) else FAILED
