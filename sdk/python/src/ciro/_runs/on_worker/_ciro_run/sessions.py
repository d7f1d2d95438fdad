"""What the runner does for SSH: it tells the job's server where shells start, and keeps the run of `ciro shell` alive.

The server is the worker's. The two share the files `.ciro-session` and `.ciro-connected` beside `outputs`.
"""

from __future__ import annotations

import fcntl
import os
import signal
import sys
import time

from . import programs
from .plan import INTERRUPTED

_POLL_SECS = 0.2
_MFD_CLOEXEC = 1


def describe(scratch: str, directory: str, variables: dict[str, str]) -> None:
    """The variables have the secrets, so the file is only in memory."""
    fields = [directory, *(f"{name}={value}" for name, value in variables.items())]
    descriptor = _file_in_memory()
    with open(descriptor, "wb", closefd=False) as file:
        file.writelines(os.fsencode(field) + b"\0" for field in fields)
    os.symlink(f"/proc/{os.getpid()}/fd/{descriptor}", os.path.join(scratch, ".ciro-session"))


def _file_in_memory() -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("session")
    # A Python that was built for an old glibc, as conda's is, lacks that function.
    import ctypes

    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"session", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


class Host:
    """Stands for the command of a run that has none. Make it before `describe`, so that no logout comes too early."""

    def __init__(self) -> None:
        self._exit_code: int | None = None
        signal.signal(signal.SIGUSR1, lambda *_: self._end(0))
        signal.signal(signal.SIGTERM, lambda *_: self._end(INTERRUPTED))

    def _end(self, exit_code: int) -> None:
        self._exit_code = exit_code

    def wait(self, scratch: str, idle_secs: int | None) -> int:
        """Ends at the logout, at SIGTERM, or when nobody was connected for `idle_secs`."""
        # It counts polls, so the pause of a long save does not count.
        idle_polls = 0
        while self._exit_code is None:
            time.sleep(_POLL_SECS)
            _reap_orphans()
            idle_polls = 0 if _is_connected(scratch) else idle_polls + 1
            if idle_secs is not None and idle_polls * _POLL_SECS >= idle_secs:
                print(f"ciro: nobody was connected for {idle_secs // 60} minutes, so the run ends", file=sys.stderr)
                return 0
        return self._exit_code


def end_guests() -> list[str]:
    """Lets the programs that shells have started save. Returns the notes for the client."""
    # The command of the logout ends meanwhile.
    time.sleep(_POLL_SECS)
    notes, deadline = programs.interrupt_guests(), time.monotonic() + programs.SAVING_SECS
    while _awaited() and time.monotonic() < deadline:
        time.sleep(_POLL_SECS)
    return notes + programs.note_on_late(_awaited())


def _awaited() -> list[programs.Process]:
    return [process for process in programs.live(None) if process.is_awaited()]


def _is_connected(scratch: str) -> bool:
    try:
        with open(os.path.join(scratch, ".ciro-connected"), "rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _reap_orphans() -> None:
    """In a container, the runner is process 1."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return
