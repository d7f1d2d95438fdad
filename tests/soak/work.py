"""The kinds of work. Each one submits jobs, and compares their results with what it computes itself."""

import gzip
import hashlib
import os
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import cast

from ciro import Client, FunctionOptions, Job, JobOptions

from network import PATIENCE_SECS, becomes_true

# A job may wait for a slot, lose its worker, and run again.
RESULT_SECS = 2 * PATIENCE_SECS

# The job type for this machine's Python. Without it, a function would run in an image from a registry.
PYTHON = f"python{sys.version_info.major}_{sys.version_info.minor}"


@dataclass
class Task:
    """One piece of work, and what became of it."""

    client: Client
    random: Random
    options: JobOptions
    image: str
    minute: int
    # The state in which each submitted job must end, by its id.
    expected: dict[str, str] = field(default_factory=dict)
    # What the task has seen happen, of the things that a soak must include.
    seen: set[str] = field(default_factory=set)

    def submit(self, type: str, input: bytes, options: JobOptions, ends: str = "completed") -> Job:
        job = self.client.submit(type, input, **(self.options | options))
        self.expected[job.id] = ends
        return job

    def container(self, script: str) -> JobOptions:
        return {"image": self.image, "args": ["sh", "-c", script], "resources": {"cpus": 0.25, "ram_mb": 64}}


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise AssertionError(f"expected {wanted!r:.200}, but found {found!r:.200}")


def sha256sum(data: bytes) -> str:
    return f"{hashlib.sha256(data).hexdigest()}  -\n"


def command(task: Task) -> None:
    data = task.random.randbytes(2000).hex().encode()
    expect(task.submit("echo", data, {}).result(RESULT_SECS).content, data)


def container(task: Task) -> None:
    data = task.random.randbytes(1000)
    expect(task.submit("container", data, task.container("sha256sum")).result(RESULT_SECS).text, sha256sum(data))


def function(task: Task) -> None:
    """The variable changes each minute, so kept processes also expire and are replaced."""

    def square(number: int) -> tuple[int, bool]:
        was_kept = "HAS_RUN" in os.environ
        os.environ["HAS_RUN"] = "1"
        return number * number, was_kept

    options = cast(FunctionOptions, task.options) | {"type": PYTHON, "keep_warm": 20, "env": {"MINUTE": task.minute}}
    remote = task.client.function(**options)(square)
    number = task.random.getrandbits(60)
    call = remote.submit(number)
    task.expected[call.job.id] = "completed"
    result, was_kept = call.result(RESULT_SECS)
    expect(result, number * number)
    if was_kept:
        task.seen.add("calls in a kept process")


def files(task: Task) -> None:
    """Input and output are too large for the log, so both are stored files."""
    data = task.random.randbytes(300_000)
    result = task.submit("compress", b"", {"files": {"data": data}}).result(RESULT_SECS)
    with tempfile.TemporaryDirectory() as directory:
        expect(gzip.decompress((result.extract(directory) / "data.gz").read_bytes()), data)


def checkpoints(task: Task) -> None:
    count = task.random.randint(20, 30)
    result = task.submit("steps", b"%d\n" % count, {"save_every": 10}).result(RESULT_SECS)
    with tempfile.TemporaryDirectory() as directory:
        steps = [line.split() for line in (result.extract(directory) / "steps").read_text().splitlines()]
    expect([int(step) for step, _ in steps], list(range(count)))
    if len({attempt for _, attempt in steps}) > 1:
        task.seen.add("jobs continued from a checkpoint")


def checked(task: Task) -> None:
    """A worker has room for one of these jobs. So the trusted ones cannot take all, and strangers get some."""
    durations = [f"{task.random.uniform(1, 2):.6f}" for _ in range(8)]
    tag = f"batch-{task.random.getrandbits(48):x}"
    options: JobOptions = {"check": {"max_wrong": 0}, "tags": [tag], "requirements": {}, "resources": {"cpus": 1.5}}
    jobs = task.client.map(
        "sleep", [duration.encode() for duration in durations], progress=False, **(task.options | options)
    )
    task.expected |= {job.id: "completed" for job in jobs}
    expect([job.result(RESULT_SECS).text for job in jobs], [f"slept {duration}\n" for duration in durations])


def cancel(task: Task) -> None:
    """Cancels a command or a container, either at once or while it runs."""
    if task.random.random() < 0.3:
        job = task.submit("container", b"", task.container("sleep 3000"), ends="cancelled")
    else:
        job = task.submit("sleep", b"3000", {"metered": task.random.random() < 0.5}, ends="cancelled")
    if task.random.random() < 0.7:
        expect(becomes_true(lambda: job.info()["state"] == "running"), True)
        time.sleep(task.random.uniform(0, 3))
    job.cancel()
    expect(job.wait(RESULT_SECS), "cancelled")


Kind = Callable[[Task], None]

# How often each kind occurs in one round of tasks.
MIX: dict[Kind, int] = {command: 24, function: 15, files: 6, cancel: 5, container: 4, checkpoints: 4, checked: 2}
