"""Finds out what `ciro run` or `ciro shell` is to start: one run, a sweep, or the failures of one."""

import argparse
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from .._amounts import currency_of
from .._errors import CiroError
from .._runs import combinations, command_line, origin, sweeps, tasks
from .._runs.directory import directory_for, record_in
from .._runs.on_worker._ciro_run.plan import ORIGIN, RUNNER, TIMES
from .._runs.options import Options
from .._runs.outcome import advice_to_repeat, of_part
from .._runs.run import Part, Run
from .._runs.sweep_progress import Collector
from .._runs.sweeps import Chosen
from .._runs.tasks import Group
from .._transport import Transport
from . import run_options, takeover
from .takeover import Taken


class Intent(NamedTuple):
    options: Options
    # Empty if a retry finds no failure.
    groups: list[Group]
    # The sweep of `--retry`.
    repeated: Chosen | None = None


async def of(transport: Transport, given: argparse.Namespace) -> Intent:
    if given.retry:
        return await _of_retry(transport, given)
    typed_name = given.earlier
    earlier = await sweeps.choose(transport, typed_name) if typed_name else None
    taken = await _taken_from(transport, earlier, given) if earlier else None
    # Another variable may choose another step, as MODE=test does.
    continues = taken is not None and not given.env
    options = run_options.options_of(given, taken)
    if given.earlier and not earlier:
        earlier = await sweeps.choose(transport, given.earlier)
    is_sweep = bool(given.each or (earlier and earlier.is_sweep))
    _check_sweep(given, options, is_sweep)
    combinations.check_used([it.name for it in given.each], _texts_of(options))
    if given.each and options.command:
        combinations.check_assignments(given.each, command_line.parse(options.command).env, _texts_of(options))
    failed_sources = await _failed_parts(transport, earlier, None) if earlier and earlier.is_sweep else []
    wanted = tasks.of_new(given.each, earlier, failed_sources, continues)
    groups = tasks.grouped(wanted, options.invocation["per_gpu"])
    return Intent(options._replace(is_sweep=is_sweep), groups)


def _texts_of(options: Options) -> list[str]:
    """The texts in which placeholders are replaced."""
    return [*(options.command or []), *options.wanted.env.values()]


def _check_sweep(given: argparse.Namespace, options: Options, is_sweep: bool) -> None:
    if given.per_gpu and not is_sweep:
        raise CiroError("usage", "--per-gpu is for the commands of a sweep", "Add --each NAME=VALUES.")
    if is_sweep and options.command is None:
        raise CiroError(
            "usage", f"{given.earlier} is a sweep", f"Name one of its runs: `ciro ps {given.earlier}` lists them."
        )
    if is_sweep and given.port:
        raise CiroError(
            "usage", "the runs of a sweep cannot share a --port", "`ciro ssh NAME --port PORT` forwards one."
        )


async def _taken_from(transport: Transport, earlier: Chosen, given: argparse.Namespace) -> Taken | None:
    newest = earlier.runs[-1]
    made_from = await origin.read(transport, newest, must_be_own=True)
    if not made_from or not takeover.is_here(newest, made_from):
        return None
    values = {} if earlier.is_sweep else newest.parts()[0].values()
    taken = takeover.for_from(earlier.name, made_from, run_options.command_of(given) or [], values, earlier.is_sweep)
    if taken:
        takeover.check_input(earlier.name, newest)
    return taken


async def _of_retry(transport: Transport, given: argparse.Namespace) -> Intent:
    if given.command or given.each or given.earlier or given.name:
        hint = "Other options, such as --memory, replace those of the sweep. They stand before any command."
        raise CiroError("usage", "--retry takes the command, the values and the name of its sweep", hint)
    sweep = await sweeps.choose(transport, given.retry)
    if not sweep.is_sweep:
        of_sweep = sweep.runs[0].sweep
        of_single = advice_to_repeat(sweep.runs[0]) or f"`ciro run --from {sweep.name} COMMAND` continues it."
        hint = f"Its sweep is {of_sweep}." if of_sweep else of_single
        raise CiroError("usage", f"{sweep.name} is a single run, and --retry takes a sweep", hint)
    newest = sweep.runs[-1]
    if not (made_from := await origin.read(transport, newest, must_be_own=True)):
        hint = f"Start a new sweep with the values that `ciro results {sweep.name}` shows as failed."
        raise CiroError("no_files", f"neither the cluster nor this machine has the options of {sweep.name}", hint)
    if not takeover.is_here(newest, made_from):
        place = f"{newest.project}/{made_from['directory']}".removesuffix("/.")
        raise CiroError("usage", f"{sweep.name} was started in the directory {place}", "Run the command there.")
    given.command, given.earlier = made_from["command"], made_from["earlier"]
    takeover.check_input(sweep.name, newest)
    options = run_options.options_of(given, takeover.for_retry(sweep.name, made_from), is_sweep=True)
    _check_sweep(given, options, is_sweep=True)
    used = combinations.placeholders_in([*made_from["command"], *made_from["options"].get("env", [])])
    combinations.check_used([name for name in newest.parts()[0].values() if name in used], _texts_of(options))
    failed = await _failed_parts(transport, sweep, given.into)
    earlier = await sweeps.choose(transport, given.earlier) if given.earlier and failed else None
    failed_sources = await _failed_parts(transport, earlier, None) if earlier else []
    groups = tasks.grouped(tasks.of_retry(failed, earlier, failed_sources), options.invocation["per_gpu"])
    return Intent(options, groups, sweep)


async def _failed_parts(transport: Transport, sweep: Chosen, into: Path | None) -> list[Part]:
    """Only the files of a run with several commands tell which of them have completed."""
    ended = [it for it in sweeps.newest_parts(sweep.runs) if it.run.has_ended and it.run.state != "completed"]
    collector = Collector(transport, await currency_of(transport), into)
    for run in {part.run.id: part.run for part in ended if part.has_neighbours()}.values():
        if not collector.has(run):
            await collector.fetch(run)
    if not collector.is_whole:
        raise CiroError("not_fetched", f"only those files tell which commands of {sweep.name} have completed")
    return [part for part in ended if of_part(part, record_in(directory_for(part, into)).get("end")).exit_code]


def has_other_inputs(run: Run, submission: Mapping[str, Any]) -> bool:
    """Whether its code, data, packages or standard input differ."""

    def digests(job: Mapping[str, Any]) -> set[str]:
        return {it["sha256"].removeprefix("0x") for it in job["shared"] if it["name"] not in (ORIGIN, RUNNER, TIMES)}

    return digests(run.job) != digests(submission)
