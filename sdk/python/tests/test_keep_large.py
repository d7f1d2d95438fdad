"""Runs with gigabytes, or with very many files. With `-s` they print the figures of the benchmarks."""

import hashlib
import os
import re
import shutil
import time
from pathlib import Path

import pytest
from conftest import running
from run_user import User
from small_lab import Worker

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif("CIRO_TEST_TRAINER_PYTHON" not in os.environ, reason="scripts/test.sh checkpoints"),
]
LARGE = """
import hashlib, os, time
for name in "abc":
    digest, block = hashlib.sha256(), os.urandom(1 << 20)
    with open(name, "wb") as file:
        for number in range(5 * 1024 // 3):
            digest.update(data := number.to_bytes(4) + block[4:])
            file.write(data)
    print(name, digest.hexdigest())
    time.sleep(10)
"""
MANY = """
import os, sys
for number in range(int(sys.argv[1])):
    os.makedirs(directory := f"frames/{number // 1000}", exist_ok=True)
    with open(f"{directory}/{number}", "w") as file:
        file.write(str(number) * 100)
"""


@pytest.fixture
def lab(tmp_path):
    with running(tmp_path / "network", 1, "--workers", 0) as devnet:
        worker = Worker(devnet, tmp_path / "worker", {})
        worker.start()
        user = User(devnet, tmp_path)
        user.write({"large.py": LARGE, "many.py": MANY})
        try:
            worker.until_it_has_room()
            yield user, worker
        finally:
            worker.stop()
    for directory in ("network", "worker", "home"):
        shutil.rmtree(tmp_path / directory)


def peak_mebibytes(worker):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{worker.process.pid}/status").read_text())[1]) / 1024


def cpu_seconds(worker):
    fields = Path(f"/proc/{worker.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def test_heavy_5_gib_in_3_files_arrive(lab):
    user, worker = lab
    began = time.monotonic()
    printed = user.run("--no-packages", "--save-every", "20s", "python", "large.py").stdout
    print(f"{time.monotonic() - began:.0f} s, and the worker's memory was at most {peak_mebibytes(worker):.0f} MiB")
    expected = dict(line.split() for line in printed.splitlines())
    for name in "abc":
        with (user.directory() / name).open("rb") as file:
            assert hashlib.file_digest(file, "sha256").hexdigest() == expected[name]
    assert peak_mebibytes(worker) < 300


def test_heavy_90_000_files_arrive(lab):
    user, worker = lab
    for count in (9_000, 90_000):
        began, used = time.monotonic(), cpu_seconds(worker)
        user.run("--no-packages", "python", "many.py", str(count))
        print(f"{count} files: {time.monotonic() - began:.1f} s, with {cpu_seconds(worker) - used:.2f} s of the worker")
        assert user.fetched() == {f"frames/{number // 1000}/{number}": str(number) * 100 for number in range(count)}
    print(f"the worker's memory was at most {peak_mebibytes(worker):.0f} MiB")
    assert peak_mebibytes(worker) < 300
