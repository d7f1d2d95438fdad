"""`ciro run` for a sweep: submits its runs, shows the progress, fetches each run, and prints the table.

Invariant: from the submission on, this process ends without the sweep's end only after it has said how to get back to
it, or if it is killed.
"""

import argparse
import asyncio
import hashlib
from pathlib import Path

from .._amounts import Currency, currency_of
from .._errors import CiroError
from .._runs import launch, names, results, sweep_submission, sweeps
from .._runs.directory import check_sweep_directory, places_of
from .._runs.on_worker._ciro_run.plan import FAILED, INTERRUPTED
from .._runs.outcome import TIMED_OUT, outcome_of
from .._runs.screen import counted, say
from .._runs.sweep_progress import Collector, SweepFollower
from .._runs.sweep_submission import Note, Refused, Unfinished
from .._runs.sweeps import Chosen
from .._transport import Transport
from . import tables
from .cancel import cancel_all
from .intent import Intent, has_other_inputs
from .interrupts import Interrupts

_ROWS_MAX = 50


async def start(transport: Transport, wanted: Intent, arguments: argparse.Namespace) -> int:
    check_sweep_directory(arguments.into or Path.home() / "ciro-runs", wanted.repeated and wanted.repeated.name)
    if wanted.repeated and not wanted.groups:
        say(f"{wanted.repeated.name} has no command that has failed")
        return 0
    if wanted.repeated:
        sweep, currency = await _repeat(transport, wanted, wanted.repeated)
    else:
        sweep, currency = await _submit_new(transport, wanted, arguments)
    if wanted.options.is_detached:
        say(f"{sweep} is submitted. `ciro ps {sweep}` lists its runs, and `ciro results {sweep}` compares them.")
        print(sweep)
        return 0
    say(f"{sweep} is submitted")
    is_here = Collector(transport, currency, arguments.into).has
    earlier = wanted.repeated.runs if wanted.repeated else []
    skipped = {
        run.id for run in earlier if run.has_ended and (is_here(run) or not run.attempt or run.job.get("files_removed"))
    }
    return await _until_end(transport, sweep, currency, arguments.into, skipped)


async def _submit_new(transport: Transport, wanted: Intent, arguments: argparse.Namespace) -> tuple[str, Currency]:
    options = wanted.options
    note = Note([options.invocation, arguments.each, arguments.name])
    unfinished = note.read()
    existing = await sweeps.runs_of(transport, unfinished.name) if unfinished else []
    if any(run.state == "cancelled" for run in existing):
        unfinished, existing = None, []
    sweep = unfinished or sweep_submission.new(
        await names.free_name(transport, arguments.name, options.command, is_sweep=True)
    )
    present = {tuple(part.values().items()) for run in existing for part in run.parts()}
    groups = [group for group in wanted.groups if tuple(group[0].values.items()) not in present]
    if existing:
        say(f"this completes {sweep.name}, whose submission was interrupted after {counted(len(existing), 'run')}")
    if not groups:
        note.remove()
        return sweep.name, await currency_of(transport)
    prepared = await launch.prepare(
        transport, options._replace(is_confirmed=options.is_confirmed or bool(existing)), groups
    )
    if existing and has_other_inputs(existing[0], prepared.submissions[0]):
        say("warning: the code, data or packages have changed since, so the new runs differ from those")
    note.write(sweep)
    try:
        await sweep_submission.submit(
            transport, sweep, sweep_submission.named(prepared.submissions, sweep.name, existing), []
        )
    except Refused:
        note.remove()
        raise
    except BaseException:
        say(f"{sweep.name} may be incomplete. The same command completes it, and `ciro cancel {sweep.name}` ends it.")
        raise
    note.remove()
    return sweep.name, prepared.funds.currency


async def _repeat(transport: Transport, wanted: Intent, earlier: Chosen) -> tuple[str, Currency]:
    """The key follows from the sweep's runs, so two retries at once make one."""
    prepared = await launch.prepare(transport, wanted.options, wanted.groups)
    if has_other_inputs(earlier.runs[0], prepared.submissions[0]):
        say("warning: the code, data or packages have changed, so the new runs differ from the others")
    key = hashlib.sha256(" ".join(run.id for run in earlier.runs).encode()).hexdigest()
    submissions = sweep_submission.named(prepared.submissions, earlier.name, earlier.runs)
    await sweep_submission.submit(transport, Unfinished(earlier.name, key), submissions, earlier.runs)
    return earlier.name, prepared.funds.currency


async def _until_end(transport: Transport, sweep: str, currency: Currency, into: Path | None, skipped: set[str]) -> int:
    async def cancel() -> None:
        await cancel_all(transport, await sweeps.runs_of(transport, sweep))

    interrupts = Interrupts(sweep)
    cancelling = asyncio.ensure_future(interrupts.cancel_when_asked(cancel))
    try:
        code = await follow(transport, sweep, currency, into, skipped)
    finally:
        cancelling.cancel()
    return INTERRUPTED if interrupts.first.is_set() else code


async def follow(transport: Transport, sweep: str, currency: Currency, into: Path | None, skipped: set[str]) -> int:
    """Returns the exit code."""
    collector = Collector(transport, currency, into)
    try:
        await SweepFollower(transport, sweep, collector, skipped).until_end()
    except CiroError as error:
        error.hint = f"{sweep} may still be running: see `ciro ps`. {error.hint}"
        raise
    runs = await sweeps.runs_of(transport, sweep)
    rows = results.rows_of(results.records_of(runs, into, currency))
    if len(rows) <= _ROWS_MAX:
        tables.print_results(rows, currency)
    failed = sum(row["state"] != "completed" for row in rows)
    owed = sum(int(run.job["owed"] or 0) for run in runs)
    cost = currency.text(owed) if owed else "nothing"
    say(f"{sweep}: {len(rows) - failed} of {len(rows)} have completed, and it has cost {cost}")
    places = places_of(sweeps.newest_parts(runs), into)
    say(f"the files are in {places}. `ciro results {sweep} --sort COLUMN` compares them.")
    if any(outcome_of(part.run).exit_code == TIMED_OUT for part in sweeps.newest_parts(runs)):
        say(f"`ciro run --from {sweep} COMMAND` continues from their files, while --retry would start again.")
    elif failed:
        say(f"ciro-output.log has the output of each, and `ciro run --retry {sweep}` repeats the other {failed}.")
    return FAILED if not collector.is_whole else int(bool(failed))
