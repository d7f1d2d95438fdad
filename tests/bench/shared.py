"""What shared files cost the workers of the running development network."""

import json
import os
import statistics
import subprocess
import tempfile
from pathlib import Path

from ciro import Client

status = subprocess.check_output([Path(__file__).parents[2] / "scripts/devnet.sh", "status", "--json"])
PIDS = [worker["pid"] for worker in json.loads(status)["workers"]]


def usage(pid: int) -> tuple[float, float]:
    """Seconds of CPU time, and megabytes written."""
    ticks = sum(map(int, Path(f"/proc/{pid}/stat").read_text().rsplit(")")[1].split()[11:13]))
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return ticks / os.sysconf("SC_CLK_TCK"), int(counters["write_bytes"]) / 1e6


with tempfile.TemporaryDirectory() as directory, Client() as ciro:
    model, many = Path(directory, "model"), Path(directory, "many")
    model.mkdir()
    (model / "weights").write_bytes(os.urandom(269_000_000))
    for shared in [{}, {"model": model}, {"model": model}]:
        before = [usage(pid) for pid in PIDS]
        list(ciro.map("ciro_sh", ["true"] * 200, shared=shared).results())
        seconds, written = ([usage(pid)[i] - was[i] for pid, was in zip(PIDS, before)] for i in (0, 1))
        print(f"200 jobs sharing {list(shared)}: {sum(seconds):.1f} s of CPU time, at most {max(written):.0f} MB written")
    for number in range(6000):
        (many / str(number % 300)).mkdir(parents=True, exist_ok=True)
        (many / str(number % 300) / str(number)).write_bytes(os.urandom(1000))
    for shared in [{}, {"many": many}]:
        took = [ciro.run("ciro_sh", "true", shared=shared).duration_ms for _ in range(10)]
        print(f"a job sharing {list(shared)}: {statistics.median(took[1:])} ms")
