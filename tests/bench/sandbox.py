"""Compares a PC that has sandboxes with a worker of `scripts/devnet.sh`, which has none.

It measures the time to the first line of a second run, with the project of `second_run.py`, and a repeated call of a
function. It needs root, the Python package with its tests' tools, and the programs in CIRO_BIN_DIR.
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path

from second_run import make_project
from turns import Figures, in_turns

sys.path.append(str(Path(__file__).resolve().parents[2] / "sdk/python/tests"))

from conftest import running
from run_user import COMMAND, User
from sandbox_lab import sandbox_lab

TURNS = 9
CALLS = """
import statistics, time, ciro
@ciro.Client().function(keep_warm=10)
def double(number):
    return 2 * number
def timed(number):
    begun = time.monotonic()
    assert double.remote(number) == 2 * number
    return time.monotonic() - begun
print(statistics.median(map(timed, range(30))))
"""


def measure(user: User) -> Figures:
    mark = str(time.time_ns())
    user.write({"train.py": f"import numpy\nprint('{mark}', flush=True)\n"})
    begun = time.monotonic()
    command = [*COMMAND, "run", *user.new_run(), "python", "train.py"]
    with subprocess.Popen(
        command, cwd=user.project, env=user.env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as run:
        assert run.stdout and run.stdout.readline().decode() == f"{mark}\n"
        first_line = time.monotonic() - begun
    # The worker removes the last run's directory meanwhile.
    time.sleep(2)
    (user.home / "calls.py").write_text(CALLS)
    call = float(subprocess.check_output([sys.executable, "calls.py"], cwd=user.home, env=user.env))
    return {"seconds to the first line": first_line, "ms for a repeated call": call * 1000}


def main(directory: Path) -> None:
    (directory / "plain").mkdir()
    with running(directory / "plain/network", 1) as devnet, sandbox_lab(directory) as lab:
        lab.pc("pc")
        users = [User(devnet, directory / "plain"), lab.user("ann")]
        for user in users:
            make_project(user.project)
        for user in users * 2:
            measure(user)
        print("    devnet    sandbox  ratio")
        in_turns(users, measure, TURNS)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        main(Path(name))
