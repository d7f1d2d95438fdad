"""`ciro run`: submits a run, shows its output, and fetches its files.

Invariant: from the submission on, this process ends without the run's end only after it has said how to get back to it,
or if it is killed. A run continues then.
"""

import argparse
import asyncio
import json
import uuid
from collections.abc import Sequence
from pathlib import Path

from .._errors import ApiError, CiroError, Unreachable
from .._runs import ending, launch, names
from .._runs.directory import check_directory
from .._runs.follow import Follower
from .._runs.on_worker._ciro_run.plan import FAILED
from .._runs.run import Run
from .._runs.screen import say
from .._ssh import openssh, sessions
from .._transport import Transport
from . import intent, run_options, sweep
from .cancel import cancel
from .common import connected
from .intent import Intent
from .interrupts import Interrupts

_EPILOG = """Options end at the command's first word. The exit code is the command's, 124 after a timeout, 130 after a
cancel, and 125 if ciro itself fails. Ctrl-C cancels the run and fetches its files. A closed terminal leaves it
running. ciro.toml in the project has defaults for the options, and --no-trusted and the like overrule its switches.
A sweep exits with 1 unless all its commands have completed."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.usage, parser.epilog = "ciro run [OPTIONS] COMMAND...", _EPILOG
    parser.add_argument("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
    run_options.add_to(parser, is_shell=False)


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        wanted = await intent.of(transport, arguments)
        options = wanted.options
        if options.is_sweep:
            return await sweep.start(transport, wanted, arguments)
        (submission,), funds, awaits_fetch = await prepare(transport, wanted, arguments)
        interrupts = Interrupts(submission["name"])
        run = await submit(transport, submission)
        if options.is_detached and not interrupts.first.is_set():
            ports = "".join(f" --port {it.of_job}:{it.local}" for it in arguments.port)
            forwards = f" `ciro ssh {run.name}{ports}` forwards its ports." if ports else ""
            until = "They stay until then." if awaits_fetch else "They expire, by default a week after its end."
            advice = f"`ciro logs -f {run.name}` shows its output, and `ciro fetch {run.name}` gets its files. {until}"
            return tell_detached(run, advice + forwards)
        run = await _until_end(transport, run, interrupts, arguments.port)
        outcome = ending.tell_end(run, funds.currency)
        is_whole = await ending.bring_files(transport, run, arguments.into, funds.currency)
    return outcome.exit_code or (0 if is_whole else FAILED)


async def prepare(transport: Transport, wanted: Intent, arguments: argparse.Namespace) -> launch.Prepared:
    """For a single run. It checks what this machine must do later, and then uploads."""
    options = wanted.options
    check_directory(arguments.into or Path.home() / "ciro-runs" / uuid.uuid4().hex)
    if not options.is_detached and (arguments.port or options.command is None):
        openssh.check(arguments.port)
    name = await names.free_name(transport, arguments.name, options.command, is_sweep=False)
    prepared = await launch.prepare(transport, options, wanted.groups)
    prepared.submissions[0]["name"] = name
    return prepared


def tell_detached(run: Run, advice: str) -> int:
    say(f"{run.name} is submitted. {advice}")
    print(run.name)
    return 0


async def submit(transport: Transport, submission: dict[str, object]) -> Run:
    headers = {"Content-Type": "application/json", "Idempotency-Key": uuid.uuid4().hex}
    try:
        return Run(await transport.call("POST", "/jobs", body=json.dumps(submission).encode(), headers=headers))
    except (Unreachable, ApiError) as error:
        if not isinstance(error, ApiError) or error.status >= 500:
            error.hint = (
                f"The cluster may have {submission['name']} all the same. Look at `ciro ps` before you repeat it."
            )
        raise


async def _until_end(transport: Transport, run: Run, interrupts: Interrupts, ports: Sequence[openssh.Port]) -> Run:
    beside = [asyncio.ensure_future(interrupts.cancel_when_asked(lambda: cancel(transport, run.id)))]
    if ports:
        beside.append(asyncio.ensure_future(sessions.forward_ports(transport, run, ports)))
    try:
        ended = await Follower(transport, run).until_end()
    except CiroError as error:
        error.hint = f"{run.name} may still be running: see `ciro ps`. {error.hint}"
        raise
    finally:
        for task in beside:
            task.cancel()
        await asyncio.wait(beside)
    interrupts.may_be_running = False
    interrupts.end_at_next()
    return ended
