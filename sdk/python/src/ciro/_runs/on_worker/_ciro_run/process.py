"""Runs the command, and copies its output to the job's log and to a file.

Invariants

* SIGTERM reaches the command and the guests as SIGINT. The runner outlives it until they have ended, or are late.
* The runner kills no command that is writing a file. The worker does that, and keeps the earlier version.
* Standard input is empty, so a program that asks a question fails at once instead of waiting at the client's cost.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import select
import signal
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Callable
from typing import NamedTuple

from . import programs
from .plan import INTERRUPTED, Plan

_POLL_SECS = 0.1
# Without output there is nothing to wait for, and the command is probably ending.
_SILENT_POLL_SECS = 0.02
# After the command, its other processes get this long to pass on their output.
_LINGER_SECS = 2
_LEFT_NOTE = "background processes were ended with the command; a script waits for them with `wait`"
_CANNOT_EXECUTE, _NOT_FOUND = 126, 127
_PR_CAPBSET_DROP, _CAP_DAC_OVERRIDE = 24, 1


class Ended(NamedTuple):
    # As a shell gives it: 128 plus the number of a signal.
    exit_code: int
    notes: list[str]


def run(plan: Plan, directory: str, variables: dict[str, str], log_path: str) -> Ended:
    reader, writer = _terminal(*plan["terminal"]) if plan["terminal"] else os.pipe()
    error_reader, error_writer = (reader, writer) if plan["merges_streams"] else os.pipe()
    _obey_file_modes()
    # A handler, unlike an ignored signal, is not inherited.
    signal.signal(signal.SIGINT, lambda *_: None)
    try:
        command = subprocess.Popen(
            plan["command"],
            cwd=directory,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=writer,
            stderr=error_writer,
            start_new_session=True,
        )
    except OSError as error:
        return Ended(_explain(plan["command"][0], error), [])
    group = _Group(command.pid)
    signal.signal(signal.SIGTERM, lambda *_: group.interrupt())
    for descriptor in {writer, error_writer}:
        os.close(descriptor)
    log = os.open(log_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    try:
        return _copy_until_end(group, {error_reader: 2, reader: 1}, log, os.path.realpath(os.path.dirname(log_path)))
    finally:
        os.close(log)


def _terminal(columns: int, rows: int) -> tuple[int, int]:
    reader, writer = os.openpty()
    fcntl.ioctl(writer, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))
    settings = termios.tcgetattr(writer)
    # Lines end as they do in a file.
    settings[1] &= ~termios.ONLCR
    termios.tcsetattr(writer, termios.TCSANOW, settings)
    return reader, writer


def _obey_file_modes() -> None:
    """Root could write to the shared files, which other jobs read."""
    if os.geteuid() == 0:
        import ctypes

        ctypes.CDLL(None).prctl(_PR_CAPBSET_DROP, _CAP_DAC_OVERRIDE, 0, 0, 0)


def _explain(program: str, error: OSError) -> int:
    advice = {
        errno.ENOENT: "the worker lacks it or its interpreter. Add its package, or use an --image that has it",
        errno.EACCES: "it is not executable. Put its interpreter before it, such as python or bash",
        errno.ENOEXEC: "it does not begin with #!. Put its interpreter before it, such as python or bash",
    }
    print(f"ciro: cannot start {program}: {advice.get(error.errno or 0, error.strerror)}", file=sys.stderr)
    return _NOT_FOUND if error.errno == errno.ENOENT else _CANNOT_EXECUTE


class _Group:
    """The command and the processes that it has started."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.interrupted_at: float | None = None
        self.notes: list[str] = []

    def interrupt(self) -> None:
        self.interrupted_at = self.interrupted_at or time.monotonic()
        self.send(signal.SIGINT)
        self.notes += programs.interrupt_guests()

    def own(self) -> list[programs.Process]:
        return [process for process in programs.live(self.pid) if not process.is_guest]

    def awaited(self) -> list[programs.Process]:
        return [process for process in programs.live(self.pid) if process.is_awaited()]

    def is_late(self) -> bool:
        return self.interrupted_at is not None and time.monotonic() > self.interrupted_at + programs.SAVING_SECS

    def kill_unless_writing(self, outputs: str) -> list[programs.Process]:
        """A script's loop goes on after an interrupt. Without this end, what its program has saved would be lost."""
        own = self.own()
        if any(programs.is_writing(process, outputs) for process in own):
            return []
        self.send(signal.SIGKILL)
        return own

    def send(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, number)


def _copy_until_end(group: _Group, streams: dict[int, int], log: int, outputs: str) -> Ended:
    """`streams` has the descriptor to write to for each one to read from."""
    while (exit_code := _reap(group.pid)) is None:
        _copy_ready(streams, log)
        if group.is_late() and (killed := group.kill_unless_writing(outputs)):
            return Ended(INTERRUPTED, group.notes + programs.note_on_late(killed))
    _copy_while(lambda: streams or group.own(), time.monotonic() + _LINGER_SECS, streams, log)
    if group.interrupted_at is None:
        return Ended(exit_code, [_LEFT_NOTE] if streams or group.own() else [])
    # A shell makes the processes that it starts with & ignore SIGINT.
    group.send(signal.SIGTERM)
    _copy_while(lambda: streams or group.awaited(), group.interrupted_at + programs.SAVING_SECS, streams, log)
    return Ended(exit_code, group.notes + programs.note_on_late(group.awaited()))


def _copy_while(goes_on: Callable[[], object], deadline: float, streams: dict[int, int], log: int) -> None:
    while goes_on() and time.monotonic() < deadline:
        _copy_ready(streams, log)


def _copy_ready(streams: dict[int, int], log: int) -> None:
    """Removes the streams that have ended."""
    for reader in select.select(list(streams), [], [], _POLL_SECS if streams else _SILENT_POLL_SECS)[0]:
        try:
            data = os.read(reader, 1 << 16)
        except OSError:
            # That is how a pseudo-terminal ends.
            data = b""
        if not data:
            del streams[reader]
            continue
        _write(streams[reader], data)
        # A full disk is for the command to report.
        with contextlib.suppress(OSError):
            _write(log, data)


def _write(descriptor: int, data: bytes) -> None:
    while data:
        data = data[os.write(descriptor, data) :]


def _reap(pid: int) -> int | None:
    """The command's exit code, if it has ended. In a container, the runner also inherits all orphans."""
    while True:
        ended, status = os.waitpid(-1, os.WNOHANG)
        if ended == 0:
            return None
        if ended == pid:
            return os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status)
