"""`ciro ssh`: a shell or a command in a running job."""

import argparse
import asyncio
import contextlib
import shlex
import signal
import sys
from collections.abc import Sequence
from typing import Any

from .._ends import FINAL
from .._errors import CiroError
from .._runs.screen import say
from .._ssh import openssh, sessions, target
from .._transport import Transport
from .common import chosen, connected

# The words after `--` become `arguments.rest`.
TAKES_REST = True


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.usage = "ciro ssh [NAME] [--port PORT[:LOCAL]] [-- COMMAND...]"
    parser.epilog = (
        "A command of one word is a line of shell. The exit code is the command's, or 255 if the connection fails. "
        "It waits for a job that has not started. With --port and no command, it forwards the ports again after a "
        "broken connection, until the job ends."
    )
    parser.add_argument(
        "name", nargs="?", metavar="NAME", help="a run or a job; by default your newest run of this project"
    )
    openssh.add_port_option(parser)


async def main(arguments: argparse.Namespace) -> int:
    openssh.check(arguments.port)
    async with connected() as transport:
        job = await target.find(transport, arguments.name) if arguments.name else await _newest(transport)
        job = await target.until_running(transport, job)
        words = arguments.rest
        line = None if not words else words[0] if len(words) == 1 else shlex.join(words)
        if arguments.port and line is None:
            code = await _keep_ports(transport, job, arguments.port)
        else:
            code = sessions.in_foreground(job["id"], arguments.port, _flags(line), line)
        if line is None or code == openssh.BROKEN:
            await _tell_state(transport, job)
    return code


async def _newest(transport: Transport) -> dict[str, Any]:
    found = await chosen(transport, None)
    if found.is_sweep:
        raise CiroError(
            "usage", f"{found.name} is a sweep", f"Name one of its runs: `ciro ps {found.name}` lists them."
        )
    return found.runs[0].job


async def _keep_ports(transport: Transport, job: dict[str, Any], ports: Sequence[openssh.Port]) -> int:
    """The ports outlast a broken connection, although the shell beside them cannot."""
    # Without a terminal, a shell would end at once, and the ports with it.
    if not sys.stdin.isatty():
        return await _only_forward(transport, job, ports, must_connect=True)
    end = sessions.shell(job["id"], ports, ["-t"])
    if not (end.is_broken and end.has_connected):
        return end.code
    say("the shell has lost its connection; the ports are forwarded again until Ctrl-C, or the job's end")
    return await _only_forward(transport, job, ports, must_connect=False)


async def _only_forward(
    transport: Transport, job: dict[str, Any], ports: Sequence[openssh.Port], *, must_connect: bool
) -> int:
    """Returns the exit code, at the job's end or at a signal."""
    loop = asyncio.get_running_loop()
    forwarding = loop.create_task(sessions.Forwarder(transport, job, ports).until_end(must_connect=must_connect))
    received: list[int] = []

    def stop(number: int, _: object) -> None:
        received.append(number)
        loop.call_soon_threadsafe(forwarding.cancel)

    with sessions.handling({signal.SIGINT: stop, signal.SIGTERM: stop}):
        await asyncio.wait([forwarding])
    if forwarding.cancelled():
        return 128 + received[0]
    try:
        forwarding.result()
    except CiroError as error:
        say(f"error: {error.detail}\n{error.hint}".strip())
        return openssh.BROKEN
    return 0


async def _tell_state(transport: Transport, job: dict[str, Any]) -> None:
    """A person who has left a shell must know whether the job still costs money."""
    name = target.name_of(job)
    with contextlib.suppress(CiroError):
        state = (await transport.call("GET", f"/jobs/{job['id']}", patience=0))["state"]
        advice = f": `ciro cancel {name}` ends it, and `ciro fetch {name}` gets its files" * ("run" in job)
        say(f"{name} has ended: it is {state}" if state in FINAL else f"{name} has not ended{advice}")


def _flags(line: str | None) -> list[str]:
    if sys.stdin.isatty() and (sys.stdout.isatty() or line is None):
        return ["-t"]
    return ["-T"]
