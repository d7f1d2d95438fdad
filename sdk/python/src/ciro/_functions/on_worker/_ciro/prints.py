"""Gives each job of a kept process its own pipes for prints.

Such a job has only one log. The client tells the lines of standard error in it by `PREFIX`.

Invariant: what is written to the pipes of an ended job is dropped. So a process that one job has started never prints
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
PREFIX = "[stderr] "


class Relay:
    """In the parent. It copies whole lines from the current pipes to standard error."""

    def __init__(self) -> None:
        self._poll = select.poll()
        # The prefix of each current pipe, and its unfinished line.
        self._current: dict[int, tuple[bytes, bytes]] = {}

    def open(self) -> list[int]:
        """Returns the ends for the child's standard output and standard error."""
        self.close()
        pipes = {b"": os.pipe(), PREFIX.encode(): os.pipe()}
        for prefix, (reading, _) in pipes.items():
            os.set_blocking(reading, False)
            self._poll.register(reading, select.POLLIN)
            self._current[reading] = prefix, b""
        return [writing for _, writing in pipes.values()]

    def close(self) -> None:
        for pipe in list(self._current):
            self._read(pipe)
            self._end(pipe)

    def wait_for(self, other: int, seconds: float) -> bool:
        """Copies prints once. Returns whether `other` can be read."""
        self._poll.register(other, select.POLLIN)
        ready = [pipe for pipe, _ in self._poll.poll(seconds * 1000)]
        self._poll.unregister(other)
        for pipe in sorted(set(ready) - {other}):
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
            self._end(pipe)
        elif pipe in self._current:
            prefix, begun = self._current[pipe]
            lines = (begun + part).splitlines(keepends=True)
            is_unfinished = not part.endswith(b"\n") and len(lines[-1]) < PART_BYTES
            self._current[pipe] = prefix, lines.pop() if is_unfinished else b""
            write(b"".join(prefix + line for line in lines))

    def _end(self, pipe: int) -> None:
        prefix, begun = self._current.pop(pipe, (b"", b""))
        write(begun and prefix + begun + b"\n")


def write(text: bytes) -> None:
    while text:
        text = text[os.write(2, text) :]


@contextlib.contextmanager
def sent_to(pipes: list[int]) -> Iterator[None]:
    """In the child, which exits if the job has closed or replaced a pipe. Prints during an exit still go to them."""
    before, about = os.dup(2), list(map(os.fstat, pipes))
    for number, pipe in enumerate(pipes, 1):
        os.dup2(pipe, number)
        os.close(pipe)
    yield
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(ValueError, AttributeError, OSError):
            stream.flush()
    try:
        is_intact = all(os.path.samestat(os.fstat(number), about[number - 1]) for number in (1, 2))
    except OSError:
        is_intact = False
    if not is_intact:
        sys.exit()
    for number in (1, 2):
        os.dup2(before, number)
    os.close(before)
