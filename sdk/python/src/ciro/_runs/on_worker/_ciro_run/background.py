"""Tells whether the processes that a command has left still work.

They do if they use a twentieth of a CPU, wait for a disk, or change a file of the run. What they print does not count,
even if it goes to a file: a monitor such as `nvidia-smi -l` would otherwise keep every run waiting.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import time

from .leftovers import entries_below
from .plan import LOG, TEMPORARY
from .programs import Process

# Processes that do nothing for this long are idle.
QUIET_SECS = 5
_CPU_SHARE = 0.05


class Activity:
    def __init__(self, outputs: str, processes: list[Process]) -> None:
        self._outputs = outputs
        self._ticks = {process.pid: process.cpu_ticks for process in processes}
        self._begin_period()

    def _begin_period(self) -> None:
        self._began = time.monotonic()
        self._began_ns = time.time_ns()
        self._used_ticks = 0

    def is_idle(self, processes: list[Process]) -> bool:
        """To be called several times a second."""
        self._used_ticks += sum(max(0, it.cpu_ticks - self._ticks.get(it.pid, 0)) for it in processes)
        self._ticks = {process.pid: process.cpu_ticks for process in processes}
        computes = self._used_ticks >= QUIET_SECS * _CPU_SHARE * os.sysconf("SC_CLK_TCK")
        is_over = time.monotonic() - self._began >= QUIET_SECS
        if computes or any(it.waits_for_disk for it in processes) or (is_over and self._has_written(processes)):
            self._begin_period()
            return False
        return is_over

    def _has_written(self, processes: list[Process]) -> bool:
        printed = {_identity(f"/proc/{it.pid}/fd/{number}") for it in processes for number in (1, 2)}
        printed.add(_identity(os.path.join(self._outputs, LOG)))
        temporary = os.path.join(os.path.dirname(self._outputs), TEMPORARY)
        for entry in itertools.chain(entries_below(self._outputs), entries_below(temporary)):
            with contextlib.suppress(OSError):
                is_changed = entry.stat(follow_symlinks=False).st_mtime_ns > self._began_ns
                if is_changed and _identity(entry.path) not in printed:
                    return True
        return False


def _identity(path: str) -> tuple[int, int] | None:
    """A file may have several paths in a sandbox."""
    try:
        about = os.stat(path)
    except OSError:
        return None
    return about.st_dev, about.st_ino
