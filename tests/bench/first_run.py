"""Compares a student's first runs with PyTorch and NumPy with the same work on the PC itself.

The laptop has 20 Mbit/s, and the PC reaches PyPI as this machine does. It needs root, 15 GB of disk, the Python package
with its tests' tools, and the programs in CIRO_BIN_DIR.
"""

import collections
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "sdk/python/tests"))

from lab_proxy import lab_proxy
from proxy import Proxy
from run_user import COMMAND, User
from sandbox_lab import sandbox_lab

BYTES_PER_SECOND = 20e6 / 8
TRAIN = """
import sys, time
begun = time.monotonic()
import numpy, torch
print("first", flush=True)
print(f"the imports took {time.monotonic() - begun:.1f} s", file=sys.stderr)
"""
INSTALL = "uv venv -q --python {python} && uv pip install -q -r requirements.txt"


class HomeLine:
    """All connections of the laptop share it."""

    def __init__(self) -> None:
        self.bytes = collections.Counter[str]()
        self._turn = threading.Lock()

    def carry(self, direction: str, data: bytes) -> bytes:
        with self._turn:
            self.bytes[direction] += len(data)
            time.sleep(len(data) / BYTES_PER_SECOND)
        return data


def seconds_to_first_line(command: Sequence[str], directory: Path, env: dict[str, str]) -> float:
    begun = time.monotonic()
    with subprocess.Popen(command, cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        assert process.stdout and process.stdout.readline() == b"first\n"
        return time.monotonic() - begun


def on_the_pc(user: User, directory: Path, proxy: str) -> list[float]:
    """With the installation, and without it."""
    shutil.copytree(user.project, directory)
    env = {**os.environ, "https_proxy": proxy, "UV_CACHE_DIR": str(directory / "cache")}
    env.pop("PYTHONDONTWRITEBYTECODE", None)
    alone = ".venv/bin/python train.py"
    lines = [f"{INSTALL.format(python=sys.executable)} && {alone}", alone, alone]
    first, *later = (seconds_to_first_line(["sh", "-c", line], directory, env) for line in lines)
    shutil.rmtree(directory)
    return [first, min(later)]


def with_ciro(user: User) -> float:
    options = user.new_run(["--cpus", "--memory"])
    return seconds_to_first_line([*COMMAND, "run", *options, "python", "train.py"], user.project, user.env)


def main(directory: Path) -> None:
    line = HomeLine()
    with sandbox_lab(directory) as lab, lab_proxy(directory) as internet:
        lab.pc("pc", https_proxy=internet.for_pcs)
        user = lab.user("ann")
        user.write({"requirements.txt": "torch\nnumpy\n", "train.py": TRAIN})
        first_there, alone = on_the_pc(user, directory / "there", internet.for_pcs)
        internet.carry_for_laptop = line.carry
        with Proxy(lab.devnet.urls()[0], lambda it: line.carry("up", it), lambda it: line.carry("down", it)) as cluster:
            user.env |= {"CIRO_NODE": cluster.url, "https_proxy": internet.for_laptops}
            first = with_ciro(user)
            moved = dict(line.bytes)
            kept = sum(it.stat().st_size for it in Path(user.env["XDG_CACHE_HOME"]).rglob("*"))
            second = min(with_ciro(user), with_ciro(user))
            user.write({"requirements.txt": "torch\nnumpy\nsix\n"})
            with_more = with_ciro(user)
    print(f"first run: {first:.1f} s, and {first_there:.1f} s on the PC: {first / first_there:.2f}")
    print(f"the laptop sends {moved['up'] / 1e6:.1f} MB, receives {moved['down'] / 1e6:.1f}, keeps {kept / 1e6:.1f}")
    print(f"second run: {second:.1f} s; with one more package {with_more:.1f} s; the command alone {alone:.1f} s")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        main(Path(name))
