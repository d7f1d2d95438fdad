"""`ciro shell`: a run without a command, and a shell in it. Its runner waits for the logout."""

import argparse
import subprocess
import sys

from .._errors import CiroError
from .._runs import ending
from .._runs.follow import Follower
from .._runs.on_worker._ciro_run.plan import FAILED, LOGOUT, RECONNECT_SECS
from .._runs.run import Run, read
from .._runs.screen import say
from .._ssh import openssh, sessions, target
from .._ssh.sessions import ShellEnd
from .._transport import Transport
from . import intent, run_options
from .cancel import cancel
from .common import connected
from .interrupts import Interrupts
from .run import prepare, submit, tell_detached

_EPILOG = f"""The run ends when you log out, and its files come back. After a broken connection it waits
{RECONNECT_SECS // 60} minutes for `ciro ssh NAME`. With --detach it lasts until its timeout or `ciro cancel`."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.usage, parser.epilog = "ciro shell [OPTIONS]", _EPILOG
    run_options.add_to(parser, is_shell=True)


async def main(arguments: argparse.Namespace) -> int:
    async with connected() as transport:
        wanted = await intent.of(transport, arguments)
        options = wanted.options
        (submission,), funds, _ = await prepare(transport, wanted, arguments)
        interrupts = Interrupts(submission["name"])
        run = await submit(transport, submission)
        if options.is_detached and not interrupts.first.is_set():
            return tell_detached(run, f"`ciro ssh {run.name}` enters it. You pay until `ciro cancel {run.name}`.")
        code, is_broken, _ = await _visit(transport, run, arguments, interrupts)
        interrupts.end_at_next()
        run = await read(transport, run.id, wait="terminal", timeout_secs=1)
        if is_broken and not run.has_ended:
            say(f"{run.name} waits {RECONNECT_SECS // 60} minutes: `ciro ssh {run.name}` enters it again.")
            say(f"`ciro cancel {run.name}` ends it, and `ciro fetch {run.name}` gets its files.")
            return code
        if not run.has_ended:
            await _log_out(transport, run)
        run = await Follower(transport, run).until_end()
        interrupts.may_be_running = False
        outcome = ending.tell_end(run, funds.currency)
        is_whole = await ending.bring_files(transport, run, arguments.into, funds.currency)
    return outcome.exit_code or (code if is_whole else FAILED)


async def _visit(transport: Transport, run: Run, arguments: argparse.Namespace, interrupts: Interrupts) -> ShellEnd:
    """Ctrl-C before the shell cancels the run."""
    try:
        job = await interrupts.unless_first(target.until_running(transport, run.job))
    except CiroError as error:
        if error.code != "not_running":
            raise
        return ShellEnd(FAILED, is_broken=False)
    if job is None:
        await cancel(transport, run.id)
        return ShellEnd(FAILED, is_broken=False)
    say(f"{run.name} runs on {Run(job).machine()}. It ends when you log out.")
    return sessions.shell(run.id, arguments.port, ["-t" if sys.stdin.isatty() else "-T"])


async def _log_out(transport: Transport, run: Run) -> None:
    """If the runner cannot be told, a cancel ends the run, which saves its files too."""
    command = openssh.command(run.id, [], ["-T"], LOGOUT)
    code = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True).returncode
    # The run may end before the command's exit code has arrived.
    if code and not (await read(transport, run.id, wait="terminal", timeout_secs=10)).has_ended:
        await cancel(transport, run.id)
