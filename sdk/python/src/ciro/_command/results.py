"""`ciro results`: prints the table of a sweep. It first fetches the runs that have ended, and are not here yet."""

import argparse
import json
import sys
from pathlib import Path

from .._amounts import Currency, currency_of
from .._errors import CiroError
from .._runs import results, sweeps
from .._runs.directory import check_sweep_directory, sweep_directory
from .._runs.on_worker._ciro_run.plan import FAILED
from .._runs.record import Record
from .._runs.run import NAME
from .._runs.screen import say
from .._runs.sweep_progress import Collector
from .._transport import Transport
from . import tables
from .common import chosen, connected, directory_of


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = 'The numbers are those of a metrics.json that the command has written, such as {"loss": 0.1}.'
    add = parser.add_argument
    add("name", nargs="?", metavar="SWEEP", help="by default your newest run of this project, if that is in a sweep")
    add("--sort", metavar="COLUMN", help="the smallest comes first")
    add("-r", "--reverse", action="store_true", help="the largest comes first")
    add(
        "--into", type=directory_of, metavar="DIRECTORY", help="the sweep's files; by default ~/ciro-runs/PROJECT/SWEEP"
    )
    formats = parser.add_mutually_exclusive_group()
    formats.add_argument("--csv", action="store_true", help="print CSV, with the directory of each row")
    formats.add_argument("--json", action="store_true", help="print a list of objects")


async def main(arguments: argparse.Namespace) -> int:
    if arguments.reverse and not arguments.sort:
        raise CiroError("usage", "--reverse needs --sort COLUMN")
    async with connected() as transport:
        currency = await currency_of(transport)
        collector = Collector(transport, currency, arguments.into)
        records = await _records(transport, arguments, collector, currency)
    rows = results.rows_of(records)
    if arguments.sort:
        rows = results.sort(rows, arguments.sort, arguments.reverse)
    if arguments.csv:
        sys.stdout.write(results.as_csv(rows))
    elif arguments.json:
        print(json.dumps(rows, indent=2))
    else:
        tables.print_results(rows, currency)
    if not any(it["metrics"] for it in records) and any(it["state"] == "completed" for it in records):
        say('no command has written a metrics.json with numbers, such as {"loss": 0.1}')
    return 0 if collector.is_whole else FAILED


async def _records(
    transport: Transport, arguments: argparse.Namespace, collector: Collector, currency: Currency
) -> list[Record]:
    try:
        sweep = await chosen(transport, arguments.name)
    except CiroError as error:
        if error.code == "unknown_run" and (kept := _only_here(arguments.name, arguments.into)):
            return kept
        raise
    if not sweep.is_sweep:
        hint = f"Its sweep is {sweep.runs[0].sweep}." if sweep.runs[0].sweep else "`ciro run --each` starts a sweep."
        raise CiroError("usage", f"{sweep.name} is a single run, and this command takes a sweep", hint)
    if arguments.into:
        check_sweep_directory(arguments.into, sweep.name)
    for run in sweep.runs:
        if run.has_ended and run.attempt and not collector.has(run) and not run.job.get("files_removed"):
            await collector.fetch(run)
    records = results.records_of(sweep.runs, arguments.into, currency)
    known = [part.values() for part in sweeps.newest_parts(sweep.runs)]
    here = results.records_in(arguments.into or sweep_directory(sweep.runs[0].project, sweep.name), sweep.name)
    return [it for it in here if it["values"] not in known] + records


def _only_here(name: str | None, into: Path | None) -> list[Record]:
    """The cluster forgets old jobs."""
    if not name or not NAME.fullmatch(name):
        return []
    directories = [into] if into else sorted((Path.home() / "ciro-runs").glob(f"*/{name}"))
    return next(filter(None, (results.records_in(it, name) for it in directories)), [])
