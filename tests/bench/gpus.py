"""Measures the idle time of a GPU between two queued runs, and the CPU time of a worker that measures 8 runs.

nvidia-smi is a script. It needs the Python package with its tests' tools, and the programs in CIRO_BIN_DIR.
"""

import itertools
import os
import random
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "sdk/python/tests"))

from conftest import until
from gpu_lab import Lab, Pc, gpu_lab
from run_user import User

QUEUED, MEASURED = 10, 8
WATCH_SECS = 60


def detach(user: User, *arguments: object) -> str:
    return str(user.run("--detach", "--no-packages", *arguments).stdout.strip())


def idle_seconds(lab: Lab, pc: Pc, user: User) -> list[float]:
    """From the end of one command to the start of the next."""
    pc.order("pause")
    names = [detach(user, "--gpus", "1", "python", "use.py", pc.name, "99, 4000", "2") for _ in range(QUEUED)]
    pc.order("resume")
    time.sleep(2 * QUEUED)
    until(lambda: lab.job(names[-1])["state"] == "completed")
    logs = [user("logs", name).stdout.split() for name in names]
    times = sorted((float(log[1]), float(log[3])) for log in logs)
    return [later[0] - earlier[1] for earlier, later in itertools.pairwise(times)]


def seconds_after_owner(pc: Pc, user: User) -> float:
    """From the end of the owner's training to the start of a run that has waited for it."""
    pc.owner_trains()
    until(lambda: pc.shown()["owners_gpus"])
    name = detach(user, "--gpus", "1", "python", "use.py", pc.name, "0, 1", "0")
    time.sleep(random.uniform(0, 5))
    freed = time.time()
    pc.owner_stops()
    return float(user("logs", "-f", name).stdout.split()[1]) - freed


def percent_of_a_core(pc: Pc) -> float:
    """Of the worker's own process, without nvidia-smi."""

    def seconds() -> float:
        fields = Path(f"/proc/{pc.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    time.sleep(10)
    before = seconds()
    time.sleep(WATCH_SECS)
    return (seconds() - before) / WATCH_SECS * 100


def main(directory: Path) -> list[str]:
    with gpu_lab(directory) as lab:
        pc, user = lab.pc("pc", slots=2 * MEASURED), lab.user("ann")
        gaps = idle_seconds(lab, pc, user)
        waits = [seconds_after_owner(pc, user) for _ in range(3)]
        line = ["--node", lab.devnet.urls()[0], "job", "submit", "--type", "sh", "--payload", "sleep 600"]
        ids = [lab.devnet.cli(*line, **user.env).strip() for _ in range(MEASURED)]
        unmeasured = percent_of_a_core(pc)
        lab.devnet.administer("job", "cancel", *ids)
        for number in range(MEASURED):
            detach(user, "--gpus", str(int(number == 0)), "--cpus", "0.1", "--memory", "64m", "sleep", "600")
        measured = percent_of_a_core(pc)
    return [
        f"idle between two runs: median {statistics.median(gaps):.2f} s, longest {max(gaps):.2f} s",
        f"from the owner's end to a run's start: at most {max(waits):.1f} s",
        f"the worker with {MEASURED} runs: {measured:.2f} % of a core",
        f"the worker with {MEASURED} jobs that it does not measure: {unmeasured:.2f} % of a core",
    ]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        print(*main(Path(name)), sep="\n")
