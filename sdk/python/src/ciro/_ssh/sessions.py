"""Runs OpenSSH for a job: in the foreground for a person, or in the background for its ports."""

import asyncio
import contextlib
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from .._ends import FINAL
from .._errors import ApiError, CiroError, Unreachable
from .._runs.on_worker._ciro_run.plan import KEEPS_PORTS
from .._runs.run import Run
from .._runs.screen import say
from .._transport import Transport
from . import openssh
from .openssh import Port

_PAUSE_SECS = 1


class ShellEnd(NamedTuple):
    code: int
    # The connection has ended before the shell.
    is_broken: bool
    has_connected: bool = False


def shell(job_id: str, ports: Sequence[Port], flags: Sequence[str]) -> ShellEnd:
    """Blocks. OpenSSH exits with 255 after `exit 255` as after a broken connection, so its log must tell them apart."""
    with tempfile.TemporaryDirectory(prefix="ciro-ssh-") as directory:
        path = Path(directory, "log")
        path.touch()
        code = in_foreground(job_id, ports, [*flags, *openssh.log_flags(path)])
        log = path.read_text(errors="replace")
    for error in openssh.errors_in(log):
        say(error)
    is_broken = code == openssh.BROKEN and not openssh.has_exit_status(log)
    return ShellEnd(code, is_broken, openssh.has_had_session(log))


def in_foreground(job_id: str, ports: Sequence[Port], flags: Sequence[str] = (), line: str | None = None) -> int:
    """Blocks, and returns the exit code as a shell gives it."""
    for port in ports:
        say(port.text())
    ssh = subprocess.Popen(openssh.command(job_id, ports, flags, line))
    # Ctrl-C reaches OpenSSH by itself.
    with handling({signal.SIGINT: lambda *_: None, signal.SIGTERM: lambda *_: ssh.terminate()}):
        code = ssh.wait()
    return code if code >= 0 else 128 - code


@contextlib.contextmanager
def handling(handlers: Mapping[signal.Signals, Callable[[int, object], None]]) -> Iterator[None]:
    """Replaces the handlers of these signals for a while."""
    usual = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        yield
    finally:
        for number, handler in usual.items():
            signal.signal(number, handler)


async def forward_ports(transport: Transport, run: Run, ports: Sequence[Port]) -> None:
    """For `ciro run`, which needs its run more than its ports, so even a first failure is only a warning."""
    await Forwarder(transport, run.job, ports).until_end()


class Forwarder:
    """Keeps ports forwarded. It connects again after the death of a node, and to each further attempt."""

    def __init__(self, transport: Transport, job: dict[str, Any], ports: Sequence[Port]) -> None:
        self._transport = transport
        self._job = job
        self._ports = ports
        self._has_connected = False
        self._warning = ""

    async def until_end(self, *, must_connect: bool = False) -> None:
        """Returns when the job has ended. With `must_connect`, a failure of the first connection is raised."""
        while self._job["state"] not in FINAL:
            if await self._is_running(consistency="linearizable"):
                await self._connect(must_connect)
            await asyncio.sleep(_PAUSE_SECS)

    async def _is_running(self, **query: str | int) -> bool:
        """False during an outage. A refusal, as of a revoked token, is raised."""
        try:
            self._job = await self._transport.call("GET", f"/jobs/{self._job['id']}", query, patience=0)
        except (Unreachable, ApiError) as error:
            if isinstance(error, ApiError) and error.status < 500:
                raise
            if self._job["state"] == "running":
                self._warn("the cluster does not answer, and ciro keeps trying")
            return False
        return bool(self._job["state"] == "running")

    async def _connect(self, must_connect: bool) -> None:
        """Returns when the connection has ended."""
        try:
            async with _forwarding(self._job, self._ports) as ssh:
                self._announce()
                await ssh.wait()
        except CiroError as error:
            # The job's end is no failure, and the cluster may learn of it a moment later.
            if not await self._is_running(wait="terminal", timeout_secs=_PAUSE_SECS):
                return
            if must_connect and not self._has_connected:
                raise
            self._warn(error.detail)

    def _announce(self) -> None:
        prefix = "connected again: " if self._has_connected else ""
        for port in self._ports:
            say(prefix + port.text())
        self._has_connected = True
        self._warning = ""

    def _warn(self, reason: str) -> None:
        if reason != self._warning:
            say(f"warning: no port is forwarded now: {reason}")
        self._warning = reason


@contextlib.asynccontextmanager
async def _forwarding(job: dict[str, Any], ports: Sequence[Port]) -> AsyncIterator["asyncio.subprocess.Process"]:
    """Yields OpenSSH when it listens."""
    with tempfile.TemporaryFile() as errors:
        ssh = await asyncio.create_subprocess_exec(
            *_forwarding_command(job, ports), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors
        )
        try:
            if not (ssh.stdout and await ssh.stdout.read(1)):
                errors.seek(0)
                line = errors.readline(500).decode(errors="replace").strip()
                raise CiroError("no_forward", line.removeprefix("ciro: ").removeprefix("error: "))
            yield ssh
        finally:
            with contextlib.suppress(ProcessLookupError):
                ssh.kill()
            await ssh.communicate()


def _forwarding_command(job: dict[str, Any], ports: Sequence[Port]) -> list[str]:
    """The command prints a line when it listens."""
    if "run" in job:
        # `cat` ends with its input, so the connection ends if this process is killed.
        return openssh.command(job["id"], ports, ["-T"], f"echo && export {KEEPS_PORTS} && exec cat >/dev/null")
    # The image of another job may have no shell.
    return openssh.command(job["id"], ports, ["-N", "-oPermitLocalCommand=yes", "-oLocalCommand=echo"])
