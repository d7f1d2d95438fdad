"""Runs the commands that share a run. Each gets a process that is its runner, and a directory that is its `outputs`.

Invariants

* The end of one command ends no other.
* While a command lives, the run's mark names a live process, so that the worker goes on saving.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
import traceback
from collections.abc import Callable, Mapping
from typing import NamedTuple, NoReturn

from . import process, programs
from .plan import FAILED

_POLL_SECS = 0.1
# A longer line, such as that of a progress bar, is passed on in pieces.
_LINE_BYTES_MAX = 4096


class Runner(NamedTuple):
    label: str
    # Runs in a process of its own, and returns the exit code.
    run: Callable[[], int]


def run_all(runners: Mapping[int, Runner], mark: str) -> dict[int, int]:
    """Returns the exit codes by the runners' numbers. The lines of their output get their labels."""
    numbers: dict[int, int] = {}
    outputs: dict[int, _Output] = {}
    # The signal must not end this process before it can pass it on.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    for number, runner in runners.items():
        reader, writer = os.pipe()
        if not (pid := os.fork()):
            _become(runner, writer)
        os.close(writer)
        numbers[pid], outputs[reader] = number, _Output(runner.label)
    signal.signal(signal.SIGINT, lambda *_: None)
    signal.signal(signal.SIGTERM, lambda *_: _stop(list(numbers)))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    codes: dict[int, int] = {}
    while numbers:
        _point(mark, next(iter(numbers)))
        pid, code = _next_end(numbers, outputs)
        codes[numbers.pop(pid)] = code
    while _copy_ready(outputs, 0):
        pass
    return codes


def _become(runner: Runner, output: int) -> NoReturn:
    code = FAILED
    try:
        os.setsid()
        for descriptor in (1, 2):
            os.dup2(output, descriptor)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
        code = runner.run()
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        os._exit(code)


def _stop(pids: list[int]) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    programs.interrupt_guests()


def _point(mark: str, pid: int) -> None:
    with contextlib.suppress(OSError):
        os.symlink(programs.start_time(pid), f"{mark}.new")
        os.replace(f"{mark}.new", mark)


def _next_end(numbers: Mapping[int, int], outputs: dict[int, _Output]) -> tuple[int, int]:
    """In a container, this process also inherits all orphans."""
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid in numbers:
            return pid, process.exit_code_of(status)
        if not pid:
            _copy_ready(outputs, _POLL_SECS)


def _copy_ready(outputs: dict[int, _Output], seconds: float) -> bool:
    """Returns whether any stream was ready. Removes those that have ended."""
    ready = select.select(list(outputs), [], [], seconds)[0]
    for reader in ready:
        data = os.read(reader, 1 << 16)
        outputs[reader].add(data)
        if not data:
            del outputs[reader]
    return bool(ready)


class _Output:
    def __init__(self, label: str) -> None:
        self._prefix = f"[{label}] ".encode(errors="replace")
        self._rest = b""

    def add(self, data: bytes) -> None:
        """No data is the end. Of a line that was drawn several times, the last form counts."""
        *lines, self._rest = (self._rest + data).split(b"\n")
        if self._rest and (not data or len(self._rest) > _LINE_BYTES_MAX):
            lines.append(self._rest)
            self._rest = b""
        sys.stdout.buffer.writelines(self._prefix + it.rstrip(b"\r").rpartition(b"\r")[2] + b"\n" for it in lines)
        sys.stdout.buffer.flush()
