"""Compares the time from `ciro run` to a program's first line with that of rsync and ssh, after one edited line.

The project has NumPy, and 1 GB of data in 20 000 files. It needs root, `sshd` and `rsync`, the command `ciro` on the
PATH, and the programs in CIRO_BIN_DIR. The cluster has one node and one worker, and sshd listens on loopback.
"""

import contextlib
import json
import os
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from turns import Figures, in_turns

DEVNET = Path(__file__).resolve().parents[2] / "scripts/devnet.sh"
FILES, FILE_BYTES, TURNS = 20_000, 50_000, 9


def make_project(project: Path) -> None:
    for number in range(FILES):
        path = project / f"data/{number % 20}/{number}.bin"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(FILE_BYTES))
    (project / "requirements.txt").write_text("numpy\n")


@contextlib.contextmanager
def cluster(directory: Path) -> Iterator[None]:
    os.environ.update(CIRO_DEVNET_DIR=str(directory / "network"), RUST_LOG="warn")
    try:
        subprocess.run([DEVNET, "up", "1", "--kafka", "none"], check=True, stdout=subprocess.DEVNULL)
        os.environ["CIRO_NODE"] = json.loads(subprocess.check_output([DEVNET, "status", "--json"]))["nodes"][0]["api"]
        yield
    finally:
        subprocess.run([DEVNET, "down"], stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def sshd(directory: Path) -> Iterator[str]:
    """Yields the lines of a client's configuration that reach it."""
    key = directory / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    Path("/run/sshd").mkdir(exist_ok=True)
    settings = [f"ListenAddress=127.0.0.1:{port}", f"AuthorizedKeysFile={key}.pub", "StrictModes=no", "PidFile=none"]
    settings.append("Subsystem=sftp internal-sftp")
    command = ["/usr/sbin/sshd", "-D", "-f", os.devnull, "-h", str(key), *(f"-o{it}" for it in settings)]
    with subprocess.Popen(command) as server:
        try:
            options = "HostName 127.0.0.1\nStrictHostKeyChecking no\nLogLevel error\nConnectionAttempts 5\n"
            yield f"Port {port}\nIdentityFile {key}\nUserKnownHostsFile {directory}/hosts\n{options}"
        finally:
            server.terminate()


def first_line(line: str) -> Figures:
    mark = os.urandom(4).hex()
    Path("train.py").write_text(f"import numpy\nprint('{mark}', flush=True)\n")
    begun = time.monotonic()
    with subprocess.Popen(line, shell=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        assert process.stdout and process.stdout.readline() == f"{mark}\n"
        seconds = time.monotonic() - begun
    # The worker removes the last run's directory meanwhile.
    time.sleep(2)
    return {"seconds to the first line": seconds}


def main(directory: Path) -> None:
    make_project(directory / "project")
    os.chdir(directory / "project")
    os.environ["XDG_CACHE_HOME"] = str(directory / "cache")
    with cluster(directory), sshd(directory) as config:
        (directory / "config").write_text(config)
        ssh = f"ssh -F {directory}/config"
        there = shlex.quote(f"cd {directory}/copy && {sys.executable} train.py")
        plain = f"rsync -a -e '{ssh}' ./ 127.0.0.1:{directory}/copy && {ssh} 127.0.0.1 {there}"
        lines = [plain, f"ciro run --into $(mktemp -d -p {directory}) python train.py"]
        for line in lines * 2:
            first_line(line)
        print("rsync, ssh   ciro run  ratio")
        in_turns(lines, first_line, TURNS)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        main(Path(name))
