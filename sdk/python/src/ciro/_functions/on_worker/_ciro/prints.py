"""Gives each job of a kept process its own pipe for prints.

Invariant: what is written to the pipe of an ended job is dropped. So a process that one job has started never prints
into the log of another.
"""

from __future__ import annotations

import contextlib
import os
import select
import sys
from collections.abc import Iterator

# More than a pipe holds.
PART_BYTES = 1 << 20


class Relay:
    """In the parent. It copies the current pipe to standard error."""

    def __init__(self) -> None:
        self._poll = select.poll()
        self._current: int | None = None

    def open(self) -> int:
        """Returns the end for the child."""
        self.close()
        self._current, writing = os.pipe()
        os.set_blocking(self._current, False)
        self._poll.register(self._current, select.POLLIN)
        return writing

    def close(self) -> None:
        if self._current is not None:
            self._read(self._current)
        self._current = None

    def wait_for(self, other: int, seconds: float) -> bool:
        """Copies prints once. Returns whether `other` can be read."""
        self._poll.register(other, select.POLLIN)
        ready = [pipe for pipe, _ in self._poll.poll(seconds * 1000)]
        self._poll.unregister(other)
        for pipe in set(ready) - {other}:
            self._read(pipe)
        return other in ready

    def _read(self, pipe: int) -> None:
        try:
            part = os.read(pipe, PART_BYTES)
        except BlockingIOError:
            return
        if not part:
            self._poll.unregister(pipe)
            os.close(pipe)
            self._current = None if pipe == self._current else self._current
        while part and pipe == self._current:
            part = part[os.write(2, part) :]


@contextlib.contextmanager
def sent_to(pipe: int) -> Iterator[None]:
    """In the child, which exits if the job has closed or replaced the pipe. Prints during an exit still go to it."""
    before, about = os.dup(2), os.fstat(pipe)
    for number in (1, 2):
        os.dup2(pipe, number)
    os.close(pipe)
    yield
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(ValueError, AttributeError, OSError):
            stream.flush()
    try:
        is_intact = all(os.path.samestat(os.fstat(number), about) for number in (1, 2))
    except OSError:
        is_intact = False
    if not is_intact:
        sys.exit()
    for number in (1, 2):
        os.dup2(before, number)
    os.close(before)
