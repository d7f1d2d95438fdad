"""Finds the processes of a run, and asks them to end.

Those of the command are in its group, or have the runner's mark in their environment. *Guests* are the descendants of
the attempt's SSH servers, which adopt their orphans.
"""

from __future__ import annotations

import contextlib
import os
import signal
from typing import NamedTuple

from .plan import KEEPS_PORTS, RUNNER_PID

# After an interrupt, programs may save for this long, which leaves the runner a part of the worker's grace.
SAVING_SECS = 25
# A signal would make them hang up the programs inside.
_MULTIPLEXERS = ("tmux", "tmux: server", "tmux: client", "screen")
# They end with their input. A program that prints while it saves needs them until then.
FILTERS = ("tee",)


class Process(NamedTuple):
    pid: int
    name: str
    parent: int
    group: int
    # One bit for each signal.
    ignored: int
    variables: list[bytes]
    # With those of the children that it has waited for.
    cpu_ticks: int
    waits_for_disk: bool
    is_guest: bool = False

    def ignores(self, number: int) -> bool:
        return bool(self.ignored & (1 << (number - 1)))

    def is_awaited(self) -> bool:
        """Not so an interactive shell, which ignores the signals of job control."""
        is_interactive = self.ignores(signal.SIGTSTP) and self.ignores(signal.SIGTTOU)
        return not (self.is_guest and (is_interactive or self.name in _MULTIPLEXERS))


def live(group: int | None) -> list[Process]:
    found = (_process(int(name)) for name in os.listdir("/proc") if name.isdigit())
    every = [process for process in found if process and KEEPS_PORTS.encode() not in process.variables]
    mark = f"{RUNNER_PID}={os.getpid()}".encode()
    of_server = {b"CIRO_SSH=1", *(f"{name}={os.getenv(name)}".encode() for name in ("CIRO_JOB_ID", "CIRO_ATTEMPT"))}
    guests = _descendants({it.pid for it in every if of_server <= {*it.variables} and mark not in it.variables}, every)
    of_run = (it for it in every if it.pid in guests or it.group == group or mark in it.variables)
    return [process._replace(is_guest=process.pid in guests) for process in of_run]


def _descendants(parents: set[int], every: list[Process]) -> set[int]:
    found: set[int] = set()
    while parents := {process.pid for process in every if process.parent in parents} - found:
        found |= parents
    return found


def _process(pid: int) -> Process | None:
    """None if it has ended, or belongs to another user."""
    try:
        with open(f"/proc/{pid}/environ", "rb") as environment, open(f"/proc/{pid}/stat", "rb") as stat:
            variables, (head, _, tail) = environment.read().split(b"\0"), stat.read().rpartition(b")")
    except OSError:
        return None
    fields, name = tail.split(), head.partition(b"(")[2].decode(errors="replace")
    if not fields or fields[0] == b"Z":
        return None
    cpu_ticks = sum(map(int, fields[11:15]))
    return Process(pid, name, int(fields[1]), int(fields[2]), int(fields[30]), variables, cpu_ticks, fields[0] == b"D")


def start_time(pid: int) -> str:
    """In clock ticks since the machine's start."""
    with open(f"/proc/{pid}/stat", "rb") as stat:
        return stat.read().rpartition(b")")[2].split()[19].decode()


def interrupt(process: Process) -> signal.Signals:
    """Returns the signal. A shell makes the processes that it starts with & ignore SIGINT."""
    number = signal.SIGTERM if process.ignores(signal.SIGINT) else signal.SIGINT
    with contextlib.suppress(OSError):
        os.kill(process.pid, number)
    return number


def interrupt_guests() -> list[str]:
    """Returns the notes for the client."""
    told: dict[str, set[str]] = {}
    for process in live(None):
        if process.is_guest and process.is_awaited() and process.name not in FILTERS:
            told.setdefault(interrupt(process).name, set()).add(process.name)
    return [f"these were still running in a shell, and got {it}: {', '.join(sorted(told[it]))}" for it in sorted(told)]


def is_writing(process: Process, directory: str) -> bool:
    """Whether it has a file below `directory` open for writing, besides its standard streams."""
    descriptors = f"/proc/{process.pid}/fd"
    with contextlib.suppress(OSError):
        for link in (entry for entry in os.scandir(descriptors) if int(entry.name) > 2):
            if link.stat(follow_symlinks=False).st_mode & 0o200 and os.readlink(link.path).startswith(directory + "/"):
                return True
    return False


def note_on_late(processes: list[Process]) -> list[str]:
    note = f"these had not ended {SAVING_SECS} s after the interrupt, and may not have saved: {names_of(processes)}"
    return [note] if processes else []


def names_of(processes: list[Process]) -> str:
    return ", ".join(sorted({process.name for process in processes}))
