"""Finds the processes of a run, and asks them to end.

Those of the command are in its group, or have the runner's mark in their environment. *Guests* come from SSH, and have
the server's variable too.
"""

from __future__ import annotations

import contextlib
import os
import signal
from typing import NamedTuple

from .plan import RUNNER_PID

# After an interrupt, programs may save for this long, which leaves the runner a part of the worker's grace.
SAVING_SECS = 25
_GUEST = b"CIRO_SSH=1"
# A signal would make them hang up the programs inside.
_MULTIPLEXERS = ("tmux", "tmux: server", "tmux: client", "screen")
_SHELLS = ("sh", "ash", "bash", "dash", "fish", "zsh")


class Process(NamedTuple):
    pid: int
    name: str
    is_guest: bool
    ignores_interrupt: bool

    def is_awaited(self) -> bool:
        return not (self.is_guest and self.name in _MULTIPLEXERS + _SHELLS)


def live(group: int | None) -> list[Process]:
    found = (_process(int(name), group) for name in os.listdir("/proc") if name.isdigit())
    return [process for process in found if process]


def _process(pid: int, group: int | None) -> Process | None:
    try:
        with open(f"/proc/{pid}/environ", "rb") as environment, open(f"/proc/{pid}/stat", "rb") as stat:
            variables, (head, _, tail) = environment.read().split(b"\0"), stat.read().rpartition(b")")
    except OSError:
        return None
    fields, mark = tail.split(), f"{RUNNER_PID}={os.getpid()}".encode()
    if not fields or fields[0] == b"Z" or not (mark in variables or int(fields[2]) == group):
        return None
    name, ignored = head.partition(b"(")[2].decode(errors="replace"), int(fields[30])
    return Process(pid, name, _GUEST in variables, bool(ignored & (1 << (signal.SIGINT - 1))))


def interrupt_guests() -> None:
    for process in live(None):
        if process.is_guest and process.name not in _MULTIPLEXERS:
            send(process, signal.SIGTERM if process.ignores_interrupt else signal.SIGINT)


def send(process: Process, number: int) -> None:
    with contextlib.suppress(OSError):
        os.kill(process.pid, number)


def is_writing(process: Process, directory: str) -> bool:
    """Whether it has a file below `directory` open for writing, besides its standard streams."""
    descriptors = f"/proc/{process.pid}/fd"
    with contextlib.suppress(OSError):
        for link in (entry for entry in os.scandir(descriptors) if int(entry.name) > 2):
            if link.stat(follow_symlinks=False).st_mode & 0o200 and os.readlink(link.path).startswith(directory + "/"):
                return True
    return False


def note_on_late(processes: list[Process]) -> list[str]:
    names = ", ".join(sorted({process.name for process in processes}))
    return [f"these had not ended {SAVING_SECS} s after the interrupt, and may not have saved: {names}"] * bool(names)
