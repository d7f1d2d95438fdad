"""Measures the time that `ciro run --detach` takes for one run, and for sweeps of 30 and of 1 000.

It needs the Python package with its tests' tools, and the programs in CIRO_BIN_DIR.
"""

import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "sdk/python/tests"))

from gpu_lab import gpu_lab
from run_user import User

ROUNDS = 3


def seconds_for(user: User, count: int) -> float:
    each = ["--each", f"seed=1..{count}"] if count > 1 else []
    began = time.monotonic()
    user.run("--detach", "--no-packages", "--yes", *each, "python", "use.py", "--seed", "{seed}")
    seconds = time.monotonic() - began
    user("cancel", user.name)
    return seconds


def main(directory: Path) -> list[str]:
    with gpu_lab(directory) as lab:
        lab.pc("pc").order("pause")
        user = lab.user("ann")
        times = {count: statistics.median(seconds_for(user, count) for _ in range(ROUNDS)) for count in (1, 30, 1000)}
    return [f"{count}: {seconds:.2f} s, {seconds / times[1]:.1f} times one" for count, seconds in times.items()]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        print(*main(Path(name)), sep="\n")
