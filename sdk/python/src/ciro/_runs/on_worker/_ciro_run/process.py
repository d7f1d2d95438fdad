"""Runs the command, and copies its output to the job's log and to a file.

Invariants

* SIGTERM reaches the command and the guests as SIGINT. The runner outlives it until they have ended, or are late.
* The runner kills no command that is writing a file. The worker does that, and keeps the earlier version.
* The command's mark is removed only if no file can be half written because of a signal.
* Standard input is never a terminal, so a program that asks a question does not wait at the client's cost.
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
from .background import QUIET_SECS, Activity
from .plan import FAILED, INTERRUPTED, LOG, SIGNAL_CODES, Plan

_POLL_SECS = 0.1
# Without output there is nothing to wait for, and the command is probably ending.
_SILENT_POLL_SECS = 0.02
# After an interrupted command, its other processes get this long to end by themselves.
_LINGER_SECS = 2
# After any other end, they get this long while they work.
_WORK_SECS = 300
_WAIT_ADVICE = "a script waits for its background processes with `wait`"
_CANNOT_EXECUTE, _NOT_FOUND = 126, 127
_PR_CAPBSET_DROP, _CAP_DAC_OVERRIDE = 24, 1


class Ended(NamedTuple):
    # As a shell gives it: 128 plus the number of a signal.
    exit_code: int
    notes: list[str]
    # Whether the worker has stopped it.
    is_interrupted: bool = False


def run(plan: Plan, directory: str, variables: dict[str, str], outputs: str, stdin: int, mark: str) -> Ended:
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
            stdin=stdin,
            stdout=writer,
            stderr=error_writer,
            start_new_session=True,
        )
    except OSError as error:
        return Ended(_explain(plan["command"][0], error), [])
    group = _Group(command.pid, has_guests=not plan["parts"])
    signal.signal(signal.SIGTERM, lambda *_: group.interrupt())
    for descriptor in {writer, error_writer}:
        os.close(descriptor)
    # On a full disk, the worker takes the files for half written in any case.
    with contextlib.suppress(OSError):
        os.symlink(programs.start_time(command.pid), mark)
    log = os.open(os.path.join(outputs, LOG), os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    try:
        ended = _copy_until_end(group, {error_reader: 2, reader: 1}, log, os.path.realpath(outputs))
    finally:
        os.close(log)
    was_killed = ended.exit_code in SIGNAL_CODES and group.interrupted_at is None
    is_writing = any(programs.is_writing(process, os.path.realpath(outputs)) for process in group.own())
    # After a success, that can only be an idle helper, such as one with its database.
    if not (was_killed or (is_writing and ended.exit_code) or group.has_stopped_work):
        with contextlib.suppress(OSError):
            os.unlink(mark)
    return ended._replace(is_interrupted=group.was_told_to_stop)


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

    def __init__(self, pid: int, has_guests: bool) -> None:
        """Guests belong to no single one of several commands."""
        self.pid, self._has_guests = pid, has_guests
        self.interrupted_at: float | None = None
        self.notes: list[str] = []
        # Whether processes were stopped that the command had left, and that still worked.
        self.has_stopped_work = False
        self.was_told_to_stop = False

    def interrupt(self) -> None:
        self.was_told_to_stop = True
        self.interrupted_at = self.interrupted_at or time.monotonic()
        self.send(signal.SIGINT)
        self.notes += programs.interrupt_guests() if self._has_guests else []

    def stop_work(self, processes: list[programs.Process]) -> None:
        self.interrupted_at = time.monotonic()
        for process in processes:
            if process.name not in programs.FILTERS:
                programs.interrupt(process)
        minutes, names = _WORK_SECS // 60, programs.names_of(processes)
        self.notes.append(f"these still worked {minutes} minutes after the command, and were stopped: {names}")
        self.notes.append(_WAIT_ADVICE)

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
    working: list[programs.Process] = []
    if group.interrupted_at is None:
        working = _wait_for_work(group, streams, log, outputs)
    else:
        _copy_while(lambda: streams or group.own(), time.monotonic() + _LINGER_SECS, streams, log)
    group.has_stopped_work = bool(working)
    if group.interrupted_at is not None:
        # A shell makes the processes that it starts with & ignore SIGINT.
        group.send(signal.SIGTERM)
    elif working:
        group.stop_work(working)
        exit_code = exit_code or FAILED
    else:
        names = programs.names_of(group.own())
        return Ended(
            exit_code, [f"these were idle after the command, and were ended: {names}; {_WAIT_ADVICE}"] * bool(names)
        )
    deadline = (group.interrupted_at or 0) + programs.SAVING_SECS
    _copy_while(lambda: streams or group.awaited(), deadline, streams, log)
    return Ended(exit_code, group.notes + programs.note_on_late(group.awaited()))


def _wait_for_work(group: _Group, streams: dict[int, int], log: int, outputs: str) -> list[programs.Process]:
    """Returns the processes that are left at an interrupt or after the longest wait. Empty if none of them works."""
    began = time.monotonic()
    activity = Activity(outputs, group.own())
    has_told = False
    while (left := group.own()) or streams:
        waited = time.monotonic() - began
        if group.interrupted_at is not None or waited > _WORK_SECS:
            return left
        if activity.is_idle(left):
            break
        if waited > QUIET_SECS + 1 and not has_told:
            minutes, names = _WORK_SECS // 60, programs.names_of(left)
            _write(2, f"ciro: the command has ended; waiting up to {minutes} minutes for {names}\n".encode())
            has_told = True
        _copy_while(lambda: streams, time.monotonic() + _POLL_SECS, streams, log)
        if left and not streams:
            time.sleep(_POLL_SECS)
    return []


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
            return exit_code_of(status)


def exit_code_of(status: int) -> int:
    return os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status)
