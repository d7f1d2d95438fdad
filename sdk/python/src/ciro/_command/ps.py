"""`ciro ps`: lists the user's runs, and shows who has the GPUs that they may wait for."""

import argparse
import asyncio
import collections
import contextlib
import sys
import time

from .._amounts import Currency, currency_of
from .._errors import ApiError, CiroError
from .._runs import selection, shares, sweeps, utilization
from .._runs.differences import shortened
from .._runs.directory import was_fetched
from .._runs.follow import wait_text
from .._runs.on_worker._ciro_run.names import some
from .._runs.outcome import outcome_of
from .._runs.run import Run, own_runs, time_of, unfetched
from .._runs.screen import clock_text, duration_text, say, size_text
from .._transport import Transport
from . import tables
from .common import connected

_ENDED_MAX = 10
_EXPLAINED_MAX = 3
_WORKERS_MAX = _SENTENCES_MAX = 12
_COMMAND_CHARS = 40
_HEADINGS = ["NAME", "PROJECT", "STATE", "MACHINE", "TIME", "COST", "SUBMITTED"]
_HEADINGS_OF_USE = ["GPU", "CPUS", "MEMORY"]
_REASONS = {
    "balance_low": "balance too low",
    "price_too_low": "--max-price too low",
    "awaits_cheaper_worker": "cheaper workers are busy",
    "worker_silent": "its worker is offline",
    "waiting_for_retry": "about to start again",
    "no_workers": "no workers",
    "no_worker_fits": "no worker fits",
    "no_worker_available": "workers are offline, paused or in use",
    "waiting_for_resources": "workers are busy",
    "waiting_for_limit": "your limit",
    "in_auction": "no worker has taken it yet",
    "awaits_jobs": "for the run of --from",
}
_STATES = {
    "waiting": "pending",
    "running": "assigned,running",
    "completed": "completed",
    "failed": "failed",
    "cancelled": "cancelled",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("sweep", nargs="?", metavar="SWEEP", help="list the runs of this sweep, which else has one row")
    parser.add_argument("--project", metavar="NAME", help="only the runs of this project; . is the current one")
    parser.add_argument("--state", choices=_STATES, help="only the runs in this state")
    parser.add_argument(
        "--search", metavar="TEXT", help="only those with this in their name, project, command or values"
    )
    parser.add_argument("-a", "--all", action="store_true", help=f"also those that ended before the last {_ENDED_MAX}")
    parser.add_argument("-w", "--workers", action="store_true", help="list all workers in place of your runs")


async def main(arguments: argparse.Namespace) -> int:
    if arguments.workers:
        return await _list_workers()
    async with connected() as transport:
        is_filtered = any([arguments.sweep, arguments.project, arguments.state, arguments.search])
        runs = await (_matching(transport, arguments) if is_filtered else _runs(transport, arguments.all))
        currency = await currency_of(transport)
        cluster, waits, on_unfetched = await asyncio.gather(
            shares.shares_of(transport), _waits(transport, runs), _on_unfetched(transport)
        )
        await _tell_balance(transport, currency)
    _print_cluster(cluster, currency)
    if not runs:
        say("none of your runs matches" if is_filtered else "you have no runs; `ciro run COMMAND` starts one")
        return 0
    _print_runs(runs, currency, joins_sweeps=not (arguments.sweep or arguments.state or arguments.search))
    of_runs = [sentence for run in runs for sentence in (utilization.on_idle_gpus(run), _on_files(run)) if sentence]
    more = [f"{len(of_runs) - _SENTENCES_MAX} more such lines are left out"] * (len(of_runs) > _SENTENCES_MAX)
    for sentence in [*waits, *of_runs[:_SENTENCES_MAX], *more, *on_unfetched]:
        say(sentence)
    return 0


async def _list_workers() -> int:
    async with connected() as transport:
        cluster, currency = await asyncio.gather(shares.shares_of(transport), currency_of(transport))
    tables.print_workers(cluster["workers"], currency, sys.stdout)
    if not cluster["workers"]:
        say("the cluster has no workers; an owner adds one with `ciro-worker join`")
    if omitted := cluster["workers_omitted"]:
        say(f"{omitted} further workers are left out")
    return 0


def _on_files(run: Run) -> str:
    """Empty if they are in no danger."""
    if run.state == "running" and (failure := run.job.get("save_failure")):
        return f"{run.name} has skipped a save, and its files are saved at its end: {failure['detail']}"
    if (expiry := run.job.get("files_expire_at")) and not run.job.get("files_fetched") and not was_fetched(run):
        when = time.strftime("%Y-%m-%d %H:%M", time.localtime(time_of(expiry)))
        return f"the files of {run.name} expire on {when}: `ciro fetch {run.name}` gets them"
    return ""


async def _on_unfetched(transport: Transport) -> list[str]:
    """Also about runs that are too old for the table."""
    try:
        listed = await unfetched(transport)
    except ApiError:
        # A node of 0.7.0.
        return []
    own = listed["runs"]
    told = [
        f"only {', '.join(run['kept_on'])} has the last save of {run['name']} ({size_text(run['kept_bytes'])}): "
        f"`ciro fetch {run['name']}` gets it while that worker is on"
        for run in own
        if run["kept_on"]
    ]
    if stored := [f"{run['name']} ({size_text(run['stored_bytes'])})" for run in own if run["stored_bytes"]]:
        told.append(f"not fetched: {some(stored)}. `ciro fetch --all` gets their files, and `ciro rm` gives them up")
    return told + ([f"your next run is refused: {listed['refusal']}"] if listed["refusal"] else [])


async def _tell_balance(transport: Transport, currency: Currency) -> None:
    if (await transport.call("GET", "/access/me")).get("prepaid"):
        balance = await transport.call("GET", "/balance")
        parts = [f"{currency.text(int(balance[part]))} {part}" for part in ("available", "reserved", "spent")]
        say(f"your balance: {', '.join(parts)}")


async def _runs(transport: Transport, takes_all: bool) -> list[Run]:
    """The newest comes last, next to the prompt. A sweep counts as one, and has all its runs."""
    found = {run.id: run async for run in own_runs(transport, state="all" if takes_all else "active")}
    names = set[str]()
    async with contextlib.aclosing(own_runs(transport, order="newest", state="completed,failed,cancelled")) as ended:
        async for run in ended:
            names.add(run.sweep or run.id)
            if len(names) > _ENDED_MAX:
                break
            found[run.id] = run
    for sweep in {run.sweep for run in found.values() if run.sweep and not takes_all}:
        found |= {run.id: run for run in await sweeps.runs_of(transport, sweep)}
    return sorted(found.values(), key=Run.position)


async def _matching(transport: Transport, arguments: argparse.Namespace) -> list[Run]:
    wanted = {"state": _STATES.get(arguments.state, "all"), "search": arguments.search}
    if arguments.sweep:
        found = await sweeps.choose(transport, arguments.sweep)
        wanted |= {"tag": found.name} if found.is_sweep else {"name": found.name}
    project = selection.root_here().name if arguments.project == "." else arguments.project
    runs = own_runs(transport, **{key: value for key, value in wanted.items() if value})
    return sorted([run async for run in runs if project in (None, run.project)], key=Run.position)


async def _waits(transport: Transport, runs: list[Run]) -> list[str]:
    """Says why the oldest waiting runs wait, and of a sweep only one."""
    told = []
    oldest = {run.sweep or run.id: run for run in reversed(runs) if run.state == "pending"}
    for run in sorted(oldest.values(), key=Run.position)[:_EXPLAINED_MAX]:
        with contextlib.suppress(CiroError):
            found = await transport.call("GET", f"/jobs/{run.id}/explain", patience=0)
            if found["state"] == "pending":
                if run.is_interrupted() and found["attempts"] and found["attempts"][-1]["outcome"] == "declined":
                    how = "preempted, or " * bool(run.job.get("preemptible")) + "stopped by its worker's owner"
                    told.append(f"{run.name} was {how}")
                first, *others = (await wait_text(run, found, transport)).split("\n")
                told += [f"{first} (queued since {clock_text(time_of(run.job['queued_at']))})", *others]
    return told


def _print_cluster(cluster: shares.Shares, currency: Currency) -> None:
    """It goes to standard error, so that standard output is one table."""
    workers = [it for it in cluster["workers"] if it["usage"]["total"]["gpus"] or it.get("owners_gpus")]
    tables.print_workers(workers[:_WORKERS_MAX], currency, sys.stderr)
    if len(workers) > _WORKERS_MAX:
        say("further workers are left out; `ciro ps --workers` lists them")
    for sentence in shares.sentences(cluster):
        say(sentence)
    if workers:
        print(file=sys.stderr)


def _print_runs(runs: list[Run], currency: Currency, joins_sweeps: bool) -> None:
    groups: dict[str, list[Run]] = {}
    for run in runs:
        groups.setdefault(run.sweep if run.sweep and joins_sweeps else run.id, []).append(run)
    shows_use = any("utilization" in run.job for run in runs)
    commands = shortened([_command(group, joins_sweeps) for group in groups.values()], _COMMAND_CHARS)
    rows = [[*_HEADINGS, *_HEADINGS_OF_USE * shows_use, "COMMAND"]]
    for group, command in zip(groups.values(), commands, strict=True):
        first = group[0]
        own = _of_sweep(group, currency) if first.sweep and joins_sweeps else _of_run(first, currency)
        use = utilization.cells(next((run for run in group if "utilization" in run.job), first))
        rows.append([*own, clock_text(time_of(first.job["submitted_at"])), *use * shows_use, command])
    tables.print_table(rows, sys.stdout)


def _command(group: list[Run], joins_sweeps: bool) -> str:
    first = group[0]
    if first.sweep and not joins_sweeps:
        return "; ".join(part.label() for part in first.parts())
    command = str(first.job["run"]["command"])
    return f"each {', '.join(first.parts()[0].values())}: {command}" if first.sweep else command


def _of_run(run: Run, currency: Currency) -> list[str]:
    seconds = run.seconds()
    time_used = "-" if seconds is None else duration_text(seconds)
    return [run.name, run.project, _state(run), run.machine() or "-", time_used, _cost([run], currency)]


def _of_sweep(runs: list[Run], currency: Currency) -> list[str]:
    """The time is the sum over its runs. The counts leave out the runs that were repeated."""
    kept = collections.Counter(part.run for part in sweeps.newest_parts(runs))
    words = {state: word for word, states in _STATES.items() for state in states.split(",")}
    counts = collections.Counter(
        words[run.state] if kept[run] == len(run.parts()) else "partly repeated" for run in kept
    )
    state = ", ".join(f"{counts[word]} {word}" for word in [*_STATES, "partly repeated"] if counts[word])
    machines = sorted({run.machine() for run in runs} - {""})
    machine = f"{len(machines)} workers" if machines[1:] else "".join(machines) or "-"
    seconds = duration_text(sum(run.seconds() or 0 for run in runs))
    return [str(runs[0].sweep), runs[0].project, state, machine, seconds, _cost(runs, currency)]


def _state(run: Run) -> str:
    if run.has_ended:
        return outcome_of(run).word
    if run.state != "pending":
        return "running, cannot save" if "save_failure" in run.job else "running"
    reason, waiting = run.job.get("reason"), "waiting to continue" if run.is_interrupted() else "waiting"
    return f"{waiting}: {_REASONS.get(reason, reason)}" if reason else waiting


def _cost(runs: list[Run], currency: Currency) -> str:
    if all(run.job.get("free") for run in runs):
        return "free"
    amount = sum(map(_amount_of, runs))
    is_exact = not amount or all(run.has_ended for run in runs)
    return currency.text(int(amount)) if is_exact else f"~{currency.estimate(amount)}"


def _amount_of(run: Run) -> float:
    """Until the end, it is an estimate: the earlier attempts, and the elapsed part of the bid."""
    if run.has_ended:
        return int(run.job["owed"] or 0)
    share: float = min((run.seconds() or 0) / run.job["timeout_secs"], 1)
    return int(run.job.get("earlier_attempts_owed") or 0) + int(run.job["price"] or 0) * share
