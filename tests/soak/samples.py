"""Measures what the node and the worker that are never killed hold."""

import contextlib
import json
import os
import threading
import time
from dataclasses import asdict, dataclass
from pathlib import Path

from network import Network, output_of

STEADY = ("node-1", "worker-1")
INTERVAL_SECS = 10


@dataclass
class Sample:
    second: float
    # By member and measure, such as "node-1 threads". Memory and disk are in bytes.
    values: dict[str, int]


def run(network: Network, stop: threading.Event) -> list[Sample]:
    """Also writes the samples to a file, which shows their course while the soak runs."""
    began = time.monotonic()
    samples = []
    with (network.directory / "samples.jsonl").open("w") as file:
        while not stop.wait(INTERVAL_SECS):
            samples.append(Sample(round(time.monotonic() - began, 1), measure(network)))
            print(json.dumps(asdict(samples[-1])), file=file, flush=True)
    return samples


def measure(network: Network) -> dict[str, int]:
    values = {"podman containers": containers(), "events": network.metric("ciro_journal_seq")}
    for member in STEADY:
        process = Path(f"/proc/{network.pid(member)}")
        status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
        values[f"{member} memory"] = sum(int(status[key].split()[0]) for key in ("RssAnon", "VmSwap")) * 1024
        values[f"{member} open files"] = len(os.listdir(process / "fd"))
        values[f"{member} threads"] = int(status["Threads"])
        values[f"{member} child processes"] = _children(network.pid(member))
        values[f"{member} disk"], values[f"{member} files on disk"] = _disk(network.directory / member / "data")
    return values


def containers() -> int:
    """Counts those of all workers, also the stopped ones. The soak has a store of its own."""
    return len(output_of("podman", "ps", "--all", "--quiet").split())


def _children(pid: int) -> int:
    """Zombies count too."""
    count = 0
    for stat in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            parent = (stat / "stat").read_bytes().rpartition(b")")[2].split()[1]
            count += int(parent) == pid
    return count


def _disk(directory: Path) -> tuple[int, int]:
    """Returns the allocated bytes, and the number of files and directories."""
    sizes = []
    for parent, directories, files in os.walk(directory):
        for name in directories + files:
            with contextlib.suppress(FileNotFoundError):
                sizes.append(Path(parent, name).lstat().st_blocks * 512)
    return sum(sizes), len(sizes)
