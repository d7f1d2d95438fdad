"""`ciro fetch`: brings the files of a run here, also while it runs."""

import argparse
from pathlib import Path

from .._amounts import currency_of
from .._errors import CiroError, Unreachable
from .._runs import code, ending
from .._runs.directory import check_directory, check_sweep_directory, directory_for, places_of, usual_directory
from .._runs.follow import with_last_save
from .._runs.on_worker._ciro_run.names import some
from .._runs.on_worker._ciro_run.plan import FAILED
from .._runs.run import Run, read, unfetched
from .._runs.screen import say
from .._runs.sweep_progress import Collector
from .._runs.sweeps import Chosen, newest_parts
from .._transport import Transport
from .common import add_names, all_chosen, connected, directory_of

# As in `src/api/jobs/run_files.rs`.
_LISTED_MAX = 1000


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "A run that has not ended gives the files of its last save. The exit code is 125 if files are missing."
    )
    add_names(parser)
    parser.add_argument("-a", "--all", action="store_true", help="get all your unfetched runs, of every project")
    about = "a new or empty one; by default ~/ciro-runs/PROJECT/NAME"
    parser.add_argument("--code", action="store_true", help="get only the code that ran, by default into NAME-code")
    parser.add_argument("--into", type=directory_of, metavar="DIRECTORY", help=about)


async def main(arguments: argparse.Namespace) -> int:
    if arguments.all and (arguments.names or arguments.into or arguments.code):
        raise CiroError("usage", "--all takes no names, no --into and no --code")
    if arguments.into and len(arguments.names) > 1:
        raise CiroError("usage", "--into takes the files of one run", "Leave it out, or name one run.")
    fetch = _fetch_code if arguments.code else _fetch
    is_whole = True
    async with connected() as transport:
        for chosen in await (_unfetched(transport) if arguments.all else all_chosen(transport, arguments.names)):
            try:
                is_whole &= await fetch(transport, chosen, arguments.into)
            except Unreachable:
                raise
            except CiroError as error:
                # One run must not keep the others from being fetched.
                say(f"error: {error.detail}\n{error.hint}".strip())
                is_whole = False
    return 0 if is_whole else FAILED


async def _unfetched(transport: Transport) -> list[Chosen]:
    """The oldest comes first. A sweep has only those of its runs that are unfetched."""
    listed = (await unfetched(transport, consistency="linearizable"))["runs"]
    if len(listed) >= _LISTED_MAX:
        say(f"warning: the cluster lists only {_LISTED_MAX} runs at a time, so repeat this command afterwards")
    runs = [await read(transport, it["id"]) for it in listed]
    groups: dict[str, list[Run]] = {}
    for run in sorted(runs, key=Run.position):
        groups.setdefault(run.sweep or run.id, []).append(run)
    if not groups:
        say("you have no unfetched runs. Name those that another machine has fetched: `ciro ps --all` lists them")
    return [Chosen(it[0].sweep or it[0].name, it, bool(it[0].sweep)) for it in groups.values()]


async def _fetch(transport: Transport, chosen: Chosen, into: Path | None) -> bool:
    run, currency = chosen.runs[0], await currency_of(transport)
    if run.sweep and into:
        check_sweep_directory(into, run.sweep)
    elif not run.sweep:
        check_directory(directory_for(run.parts()[0], into), run.id)
    if chosen.is_sweep:
        return await _fetch_sweep(chosen, Collector(transport, currency, into), into)
    run = await with_last_save(transport, run)
    if run.has_ended:
        ending.tell_end(run, currency)
    return await ending.bring_files(transport, run, into, currency)


async def _fetch_sweep(sweep: Chosen, collector: Collector, into: Path | None) -> bool:
    started = [run for run in sweep.runs if run.attempt]
    for number, run in enumerate(started, 1):
        await collector.fetch(run, f"[{number}/{len(started)}] ")
    say(f"the files of {sweep.name} are in {places_of(newest_parts(sweep.runs), into)}")
    if count := sum(not run.has_ended for run in sweep.runs):
        say(
            f"warning: {count} of its runs have not ended; `ciro logs -f {sweep.name}` waits for them, and fetches them"
        )
    return collector.is_whole


async def _fetch_code(transport: Transport, chosen: Chosen, into: Path | None) -> bool:
    run = chosen.runs[0]
    directory = into or usual_directory(run.project, f"{chosen.name}-code")
    check_directory(directory)
    await code.fetch(transport, run, directory)
    say(f"the code of {chosen.name} is in {directory}")
    if others := [it.name for it in chosen.runs if code.items_of(it) != code.items_of(run)]:
        say(f"warning: these runs have had other code, which their own names fetch: {some(others)}")
    return True
