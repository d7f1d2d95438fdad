"""Runs the calls of a job in a child process, so that a crash or the timeout costs only the calls that it meets.

Invariant: a job in which no call has ended by itself fails. Its worker may be broken, and another one repeats it.
"""

from __future__ import annotations

import contextlib
import gc
import os
import signal
import sys
import time
from collections.abc import Callable
from typing import Protocol

from .journal import Journal

# After so many crashes without any result, the job fails.
CRASHES_MAX = 3


class Running(Protocol):
    pid: int

    def wait(self) -> int:
        """Returns when the calls have ended: 0, the exit code, or the negative signal."""


class Forked:
    """A child that exits after its calls."""

    def __init__(self, run: Callable[[int], None], first: int) -> None:
        self.pid = fork(lambda: run(first))

    def wait(self) -> int:
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


def supervise(start: Callable[[int], Running], count: int, journal: Journal, seconds: float | None) -> None:
    """`start` adds the results from a position on. Without `seconds`, no result may depend on the machine."""
    deadline = None if seconds is None else time.monotonic() + seconds
    done = crashes = 0
    while done < count:
        code = wait(start(done), deadline, journal)
        done = len(journal.results())
        if done == count:
            return
        is_late = deadline is not None and time.monotonic() >= deadline
        if is_late and done > crashes:
            for _ in range(done, count):
                journal.add_failure("timeout", f"the job's time was over after {done} of its {count} calls")
            return
        crashes += 1
        is_stopped = is_late or code == -signal.SIGTERM or (code == -signal.SIGKILL and deadline is None)
        if is_stopped or done + 1 == crashes == min(count, CRASHES_MAX):
            sys.exit(128 - code if code < 0 else code or 1)
        end = f"signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exit code {code}"
        journal.add_failure("crash", f"the process of this call has ended with {end}")
        done += 1


def fork(run: Callable[[], None]) -> int:
    # The child's garbage collection would copy every page that it inherits.
    gc.freeze()
    if child := os.fork():
        return child
    import faulthandler

    faulthandler.enable()
    run()
    sys.exit()


def wait(child: Running, deadline: float | None, journal: Journal) -> int:
    """Returns the exit code, or the negative signal. The child is killed at the deadline if that saves any result."""

    def end_child(*_: object) -> None:
        if journal.has_results():
            with contextlib.suppress(ProcessLookupError):
                os.kill(child.pid, signal.SIGKILL)

    before = signal.signal(signal.SIGALRM, end_child)
    if deadline is not None:
        signal.setitimer(signal.ITIMER_REAL, max(deadline - time.monotonic(), 0.001), 0.1)
    code = child.wait()
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, before)
    return code
