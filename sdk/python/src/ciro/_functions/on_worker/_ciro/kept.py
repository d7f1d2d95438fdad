"""Serves one job after another, by the protocol in docs/reference/warm.md.

The calls run in one child, whose global variables stay from job to job. A new child replaces one that has crashed. A
child whose job has left threads at work, or has closed its output, exits as a program does, and the job waits for that.

Invariant: a job whose result has files is the last one, because the worker reads them only after this process's end.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import socket
import sys
from collections.abc import Callable, Iterator
from typing import IO, Any, NamedTuple

from . import leftovers, prints, supervisor, tar

# How often the parent looks whether the child has ended. The child's own children may keep its pipe open.
POLL_SECS = 0.1
# Idle threads of numeric libraries would spin for a while, and the worker ends a process that computes between jobs.
SHORT_SPINS = {"OPENBLAS_THREAD_TIMEOUT": "22", "KMP_BLOCKTIME": "1"}


class Job(NamedTuple):
    mark: bytes
    variables: dict[str, str]
    payload: bytes


class Worker:
    """The pipes to the worker. From now on, standard input is empty, and standard output is standard error."""

    def __init__(self) -> None:
        self._jobs, self._answers = open(os.dup(0), "rb"), open(os.dup(1), "wb")
        os.dup2(2, 1)
        with open(os.devnull) as empty:
            os.dup2(empty.fileno(), 0)

    def jobs(self, is_kept: bool) -> Iterator[Job]:
        """A process that is not kept has one job, without a mark."""
        if not is_kept:
            yield Job(b"", {}, self._jobs.read())
        while head := self._jobs.readline():
            mark, size = head.split()
            lines = (os.fsdecode(line).partition("=") for line in iter(lambda: self._jobs.readline()[:-1], b""))
            job = Job(mark, {name: value for name, _, value in lines}, self._jobs.read(int(size)))
            self._answers.write(mark + b"\n")
            self._answers.flush()
            yield job

    def answer(self, job: Job, files: dict[str, bytes | IO[bytes]]) -> None:
        """The result is the archive that the worker would make of these files."""
        sizes = {name: len(it) if isinstance(it, bytes) else it.seek(0, os.SEEK_END) for name, it in files.items()}
        os.write(2, job.mark + b"\n")
        self._answers.write(b"0 %d\n" % sum([3 * 512, *(512 + size + -size % 512 for size in sizes.values())]))
        self._answers.write(tar.FIRST_ENTRY)
        for name, content in sorted(files.items()):
            self._answers.write(tar.header(name.encode(), b"0", 0o644, sizes[name]))
            self._answers.writelines([content] if isinstance(content, bytes) else parts_of(content))
            self._answers.write(bytes(-sizes[name] % 512))
        self._answers.write(bytes(2 * 512))
        self._answers.flush()

    def close(self) -> None:
        self._jobs.close()
        self._answers.close()


def parts_of(file: IO[bytes]) -> Iterator[bytes]:
    """Reads past the file's buffer, because the child has written it."""
    offset = 0
    while part := os.pread(file.fileno(), 1 << 20, offset):
        offset += len(part)
        yield part


class Child:
    """A process that passes each order to `serve`. It writes a byte when it begins one, and another when it is done."""

    def __init__(self, serve: Callable[[Any], None], worker: Worker, relay: prints.Relay) -> None:
        (orders, to_child), (self._steps, to_parent) = os.pipe(), os.pipe()
        self._relay, (self._pipes, pipes) = relay, socket.socketpair()

        def run() -> None:
            worker.close()
            os.close(to_child)
            os.close(self._steps)
            self._pipes.close()
            with pipes, open(orders, "rb") as file:
                take_orders(file, pipes, to_parent, serve)

        self.pid = supervisor.fork(run)
        self._exit_code: int | None = None
        os.close(orders)
        os.close(to_parent)
        pipes.close()
        self._orders = open(to_child, "wb")

    def begin(self, order: object) -> bool:
        """False if the child has ended before."""
        pipes = self._relay.open()
        with contextlib.suppress(ConnectionError):
            if self._exit_code is None:
                socket.send_fds(self._pipes, [b"p"], pipes)
                pickle.dump(order, self._orders)
                self._orders.flush()
        for pipe in pipes:
            os.close(pipe)
        return self._has_stepped()

    def wait(self) -> int:
        """Returns 0 when the order is done, or else the exit code."""
        is_done = self._has_stepped()
        self._relay.close()
        return 0 if is_done else self._exit_code or 0

    def end(self) -> None:
        """Lets the child exit as a program does, so that its files are complete."""
        with contextlib.suppress(BrokenPipeError):
            self._orders.write(pickle.dumps(None))
        with contextlib.suppress(BrokenPipeError):
            self._orders.close()
        self._reap(0)
        os.close(self._steps)
        self._pipes.close()

    def _has_stepped(self) -> bool:
        while self._exit_code is None:
            if not self._relay.wait_for(self._steps, POLL_SECS):
                self._reap(os.WNOHANG)
            elif os.read(self._steps, 1):
                return True
            else:
                self._reap(0)
        return False

    def _reap(self, options: int) -> None:
        if self._exit_code is None and (ended := os.waitpid(self.pid, options))[0]:
            self._exit_code = os.waitstatus_to_exitcode(ended[1])


def take_orders(orders: IO[bytes], pipes: socket.socket, steps: int, serve: Callable[[Any], None]) -> None:
    process = os.getpid()
    while orders.peek(1) and (order := pickle.load(orders)):  # type: ignore[attr-defined]
        with prints.sent_to(socket.recv_fds(pipes, 1, 2)[1]):
            os.write(steps, b"b")
            serve(order)
            # The function may have forked, and this is its child.
            if os.getpid() != process or leftovers.has_closed_streams() or leftovers.has_working_threads():
                sys.exit()
        os.write(steps, b"d")


class Children:
    """Keeps one child alive."""

    def __init__(self, serve: Callable[[Any], None], worker: Worker) -> None:
        self._serve, self._worker, self._relay = serve, worker, prints.Relay()
        self._child: Child | None = None

    def begin(self, job: object, first_call: int) -> Child:
        if not (self._child and self._child.begin((job, first_call))):
            self.end()
            self._child = Child(self._serve, self._worker, self._relay)
            self._child.begin((job, first_call))
        return self._child

    def end(self) -> None:
        child, self._child = self._child, None
        if child:
            child.end()
