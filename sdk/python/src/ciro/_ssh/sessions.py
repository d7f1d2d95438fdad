"""Runs OpenSSH for a job: in the foreground for a person, or in the background for the ports of a run."""

import asyncio
import contextlib
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import NamedTuple

from .._errors import CiroError
from .._runs.on_worker._ciro_run.plan import KEEPS_PORTS
from .._runs.run import Run, read
from .._runs.screen import say
from .._transport import Transport
from . import openssh
from .openssh import Port

_PAUSE_SECS = 1


class ShellEnd(NamedTuple):
    code: int
    # The connection has ended before the shell.
    is_broken: bool


def shell(job_id: str, ports: Sequence[Port], flags: Sequence[str]) -> ShellEnd:
    """Blocks. OpenSSH exits with 255 after `exit 255` as after a broken connection, so its log must tell them apart."""
    with tempfile.TemporaryDirectory(prefix="ciro-ssh-") as directory:
        path = Path(directory, "log")
        path.touch()
        code = in_foreground(job_id, ports, [*flags, *openssh.log_flags(path)])
        log = path.read_text(errors="replace")
    for error in openssh.errors_in(log):
        say(error)
    return ShellEnd(code, is_broken=code == openssh.BROKEN and not openssh.has_exit_status(log))


def in_foreground(job_id: str, ports: Sequence[Port], flags: Sequence[str] = (), line: str | None = None) -> int:
    """Blocks, and returns the exit code as a shell gives it."""
    for port in ports:
        say(port.text())
    ssh = subprocess.Popen(openssh.command(job_id, ports, flags, line))
    # Ctrl-C reaches OpenSSH by itself.
    handlers = {signal.SIGINT: lambda *_: None, signal.SIGTERM: lambda *_: ssh.terminate()}
    usual = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        code = ssh.wait()
    finally:
        for number, handler in usual.items():
            signal.signal(number, handler)
    return code if code >= 0 else 128 - code


async def forward_ports(transport: Transport, run: Run, ports: Sequence[Port]) -> None:
    """Until it is cancelled. It connects again after the death of a node, and to each further attempt."""
    told = ""
    while True:
        await asyncio.sleep(_PAUSE_SECS)
        try:
            if (await read(transport, run.id)).state != "running":
                continue
            async with _forwarding(run.id, ports) as ssh:
                told = _tell_if_new("\n".join(port.text() for port in ports), told)
                await ssh.wait()
        except CiroError as error:
            with contextlib.suppress(CiroError):
                if (await read(transport, run.id, wait="terminal", timeout_secs=_PAUSE_SECS)).state == "running":
                    told = _tell_if_new(f"warning: no port is forwarded now: {error.detail}", told)


def _tell_if_new(text: str, told: str) -> str:
    if text != told:
        say(text)
    return text


@contextlib.asynccontextmanager
async def _forwarding(job_id: str, ports: Sequence[Port]) -> AsyncIterator["asyncio.subprocess.Process"]:
    """Yields OpenSSH when it listens. `cat` ends with its input, so the connection ends if this process is killed."""
    command = openssh.command(job_id, ports, ["-T"], f"echo && export {KEEPS_PORTS} && exec cat >/dev/null")
    with tempfile.TemporaryFile() as errors:
        ssh = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors
        )
        try:
            if not (ssh.stdout and await ssh.stdout.read(1)):
                errors.seek(0)
                raise CiroError(
                    "no_forward", errors.readline(500).decode(errors="replace").strip().removeprefix("ciro: ")
                )
            yield ssh
        finally:
            with contextlib.suppress(ProcessLookupError):
                ssh.kill()
            await ssh.communicate()
