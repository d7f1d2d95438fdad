"""`ciro rm`: gives up the files of runs that have ended, in the cluster and on their workers."""

import argparse
import sys

from .._errors import CiroError
from .._runs import directory
from .._runs.on_worker._ciro_run.names import some
from .._runs.run import Run
from .._runs.screen import say
from .common import all_chosen, connected


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = "Files that you have fetched stay where they are. The others are lost."
    parser.add_argument("names", nargs="+", metavar="NAME", help="a run or a sweep")
    parser.add_argument("--yes", action="store_true", help="do not ask, although files are lost")


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        runs = [run for it in await all_chosen(transport, arguments.names) for run in it.runs]
        for run in runs:
            if not run.has_ended:
                raise CiroError("not_finished", f"{run.name} has not ended", f"`ciro cancel {run.name}` stops it.")
        if not arguments.yes:
            _confirm([run for run in runs if run.awaits_fetch()])
        for run in runs:
            await transport.call("DELETE", f"/jobs/{run.id}/files")
            copy = f"; your copy stays in {directory.directory_for(run.parts()[0])}" if _has_copy(run) else ""
            say(f"the files of {run.name} are removed from the cluster{copy}")
    return 0


def _has_copy(run: Run) -> bool:
    return directory.was_fetched(run) and not run.awaits_fetch()


def _has_fetched_any(run: Run) -> bool:
    return any(directory.record_in(directory.directory_for(part)).get("files") for part in run.parts())


def _confirm(unfetched: list[Run]) -> None:
    """A script is refused only where an earlier fetch may pass for all of the run."""
    partly = [run.name for run in unfetched if _has_fetched_any(run)]
    if unfetched and sys.stdin.isatty():
        say(f"The only copy of files of {some([run.name for run in unfetched])} is lost. Type yes to remove them:")
        if sys.stdin.readline().strip() != "yes":
            raise CiroError("not_confirmed", "nothing was removed")
    elif partly:
        detail = f"{partly[0]} has files that your last fetch did not get, so nothing was removed"
        raise CiroError("not_confirmed", detail, f"`ciro fetch {partly[0]}` gets them, and --yes gives them up.")
