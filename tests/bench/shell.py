"""The time of a line of `ciro-sh`, in turns with `job run` of the same command, on the running development network."""

import statistics
import subprocess
import tempfile
import time

COMMANDS = {
    "ciro-sh": ["ciro-sh", "-c", "true"],
    "job run": ["ciro-coordinator", "job", "run", "--type", "ciro_sh", "--payload", "true"],
}


def seconds(command: list[str], directory: str) -> float:
    start = time.monotonic()
    subprocess.run(command, cwd=directory, check=True, stdin=subprocess.DEVNULL, capture_output=True)
    return time.monotonic() - start


with tempfile.TemporaryDirectory() as directory:
    turns = [[seconds(command, directory) for command in COMMANDS.values()] for _ in range(100)]
line, job = (statistics.median(times) for times in zip(*turns))
print(f"ciro-sh: {line * 1000:.0f} ms, job run: {job * 1000:.0f} ms, ratio: {line / job:.2f}")
