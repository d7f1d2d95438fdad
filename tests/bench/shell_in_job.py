"""Compares a shell in a job with `ssh -J` through two OpenSSH servers: the echo of a keystroke, and the rate of scp.

It needs root, `sshd`, the command `ciro` on the PATH, and the programs in CIRO_BIN_DIR. Everything is on loopback.
"""

import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from second_run import cluster, sshd
from turns import Figures, in_turns

KEYSTROKES, FILE_MB, TURNS = 1000, 500, 5


def echo_ms(host: str) -> float:
    command = ["ssh", "-F", "config", "-tt", host, "stty raw -echo; echo; cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as ssh:
        assert ssh.stdin and ssh.stdout and ssh.stdout.readline()
        seconds = []
        for _ in range(KEYSTROKES):
            begun = time.perf_counter()
            ssh.stdin.write(b"a")
            assert ssh.stdout.read(1) == b"a"
            seconds.append(time.perf_counter() - begun)
            time.sleep(0.002)
        ssh.terminate()
    return statistics.median(seconds) * 1000


def scp_rate(source: str, target: str) -> float:
    begun = time.monotonic()
    subprocess.run(["scp", "-q", "-F", "config", source, target], check=True)
    return FILE_MB / (time.monotonic() - begun)


def measure(host: str) -> Figures:
    there = f"{host}:{Path.cwd()}/there"
    return {
        "ms for the echo of a keystroke": echo_ms(host),
        "MB/s of scp to the job": scp_rate("file", there),
        "MB/s of scp from the job": scp_rate(there, "back"),
    }


def main(directory: Path) -> None:
    for name in ("project", "jump", "target"):
        (directory / name).mkdir()
    os.chdir(directory)
    os.environ["XDG_CONFIG_HOME"] = str(directory / "settings")
    Path("file").write_bytes(os.urandom(FILE_MB * 10**6))
    with cluster(directory), sshd(directory / "jump") as jump, sshd(directory / "target") as target:
        include = subprocess.check_output(["ciro", "ssh-config"], stdin=subprocess.DEVNULL, text=True)
        Path("config").write_text(f"{include}Host jump\n{jump}Host target\nProxyJump jump\n{target}")
        name = subprocess.check_output(["ciro", "run", "--detach", "--ssh", "sleep", "3600"], cwd="project", text=True)
        print("    ssh -J        job  ratio")
        in_turns(["target", f"{name.strip()}.ciro"], measure, TURNS)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        main(Path(name))
