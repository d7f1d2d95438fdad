"""`ciro rm`: gives up the files of runs that have ended, in the cluster and on their workers."""

import argparse

from .._errors import CiroError
from .._runs import directory
from .._runs.screen import say
from .common import chosen_runs, connected


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = "Files that you have fetched stay where they are. The others are lost."
    parser.add_argument("names", nargs="+", metavar="NAME")


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        runs = await chosen_runs(transport, arguments.names)
        for run in runs:
            if not run.has_ended:
                raise CiroError("not_finished", f"{run.name} has not ended", f"`ciro cancel {run.name}` stops it.")
        for run in runs:
            await transport.call("DELETE", f"/jobs/{run.id}/files")
            copy = f"; your copy stays in {directory.usual_directory(run)}" if directory.was_fetched(run) else ""
            say(f"the files of {run.name} are removed from the cluster{copy}")
    return 0
