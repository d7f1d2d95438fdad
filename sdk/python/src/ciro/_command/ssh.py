"""`ciro ssh`: a shell or a command in a running job."""

import argparse
import contextlib
import shlex
import sys
from typing import Any

from .._ends import FINAL
from .._errors import CiroError
from .._runs.screen import say
from .._ssh import openssh, sessions, target
from .._transport import Transport
from .common import chosen_run, connected

# The words after `--` become `arguments.rest`.
TAKES_REST = True


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.usage = "ciro ssh [NAME] [--port PORT[:LOCAL]] [-- COMMAND...]"
    parser.epilog = (
        "A command of one word is a line of shell. The exit code is the command's, or 255 if the connection fails. "
        "It waits for a job that has not started."
    )
    parser.add_argument(
        "name", nargs="?", metavar="NAME", help="a run or a job; by default your newest run of this project"
    )
    openssh.add_port_option(parser)


async def main(arguments: argparse.Namespace) -> int:
    openssh.check(arguments.port)
    async with connected() as transport:
        job = (
            await target.find(transport, arguments.name) if arguments.name else (await chosen_run(transport, None)).job
        )
        job = await target.until_running(transport, job)
        words = arguments.rest
        line = None if not words else words[0] if len(words) == 1 else shlex.join(words)
        code = sessions.in_foreground(job["id"], arguments.port, _flags(line, bool(arguments.port)), line)
        if line is None or code == openssh.BROKEN:
            await _tell_state(transport, job)
    return code


async def _tell_state(transport: Transport, job: dict[str, Any]) -> None:
    """A person who has left a shell must know whether the job still costs money."""
    name = target.name_of(job)
    with contextlib.suppress(CiroError):
        state = (await transport.call("GET", f"/jobs/{job['id']}", patience=0))["state"]
        advice = f": `ciro cancel {name}` ends it, and `ciro fetch {name}` gets its files" * ("run" in job)
        say(f"{name} has ended: it is {state}" if state in FINAL else f"{name} has not ended{advice}")


def _flags(line: str | None, has_ports: bool) -> list[str]:
    if sys.stdin.isatty() and (sys.stdout.isatty() or line is None):
        return ["-t"]
    # Without a terminal, a shell would end at once, and the ports with it.
    return ["-N"] if has_ports and line is None else ["-T"]
