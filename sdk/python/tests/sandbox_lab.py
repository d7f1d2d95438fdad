"""A closed cluster whose PCs run clients' code in sandboxes, as an ordinary user. Making such a PC needs root."""

import contextlib
import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import pytest
from conftest import running, until
from run_user import User

NOBODY = 65534
PYTHON = os.path.realpath(sys.executable)
HAS_REAL_GPU = "CIRO_TEST_TORCH" in os.environ
# What the PCs' name server answers to every question.
ADDRESS = "192.0.2.77"
NVIDIA_SMI = r"""#!/bin/sh
case "$*" in
  --query-gpu=name*) printf 'Card, 24564, 8.9, GPU-%s, P8, [N/A], None, 580.1\n' a b ;;
  *--id=GPU-a) echo '    Minor Number : 1' ;;
  *--id=GPU-b) echo '    Minor Number : 0' ;;
  -L) echo stand-in ;;
  '') echo 'CUDA Version: 13.0 |' ;;
esac
"""
CONFIG = """
[worker]
name = "{name}"
data_dir = "{directory}/data"
max_parallel_jobs = 8
max_keep_warm_secs = 60
shutdown_grace_secs = 0
offer_dirs = {offered}
[jobs.sh]
command = ["sh", "-c", 'cd "$0" && exec sh "$1"', "{{files}}", "{{input}}"]
runs_client_code = true
[jobs.limited]
command = ["sh"]
max_memory_mb = 100
runs_client_code = true
[jobs.python3_{minor}]
command = ["{python}", "-S", "{{files}}/.ciro-packages/ciro_runner.py", "{{files}}", "{{outputs}}"]
client_secrets = ["FUNCTION_SECRETS"]
checkpoints = true
keep_warm = true
runs_client_code = true
ssh = true
"""


class Pc:
    def __init__(self, lab, name, offered=(), **env):
        self.directory = lab.root / name
        self.data, self.log = self.directory / "data", lab.directory / f"{name}.log"
        for made in (self.data, self.directory / "system", self.directory / "bin"):
            made.mkdir(parents=True)
        os.chown(self.data, NOBODY, NOBODY)
        if not HAS_REAL_GPU:
            (self.directory / "bin/nvidia-smi").write_text(NVIDIA_SMI)
            (self.directory / "bin/nvidia-smi").chmod(0o755)
        values = {"name": name, "directory": self.directory, "offered": json.dumps([*map(str, offered)])}
        (self.directory / "worker.toml").write_text(CONFIG.format(python=PYTHON, minor=sys.version_info[1], **values))
        self.program = Path(os.environ["CIRO_BIN_DIR"], "ciro-worker")
        script = Path(__file__).with_name("programs") / "lab_pc.sh"
        self.command = ["unshare", "--mount", "sh", script, self.directory, self.program, lab.name_server]
        self.command += [f"--coordinator={lab.devnet.p2p_addresses()[0]}"]
        invitation = lab.devnet.administer("worker", "invite")
        self.env = {"PATH": f"{self.directory}/bin:/usr/sbin:/usr/bin:/sbin:/bin", **env}
        if HAS_REAL_GPU:
            self.env["PATH"] += f":{Path(shutil.which('nvidia-smi')).parent}"
        self.env["CIRO_WORKER__NETWORK__INVITATION"] = invitation

    def start(self, *before):
        with self.log.open("a") as log:
            self.process = subprocess.Popen([*before, *self.command], env=self.env, stdout=log, stderr=log)
        until(lambda: self.status().get("connected") and self.status()["reputation"] is not None)

    def stop(self):
        self.process.terminate()
        self.process.wait()
        print(self.log.read_text()[-4000:])

    def order(self, *arguments):
        return subprocess.run([self.program, "--data-dir", self.data, *arguments], capture_output=True, text=True)

    def status(self):
        return json.loads(self.order("status", "--json").stdout or "{}")


class Lab:
    def __init__(self, devnet, directory, root, stack):
        self.devnet, self.directory, self.root, self.stack = devnet, directory, root, stack
        self.name_server = stack.enter_context(name_server())

    def pc(self, name, offered=(), **env):
        pc = Pc(self, name, offered, **env)
        pc.start()
        self.stack.callback(pc.stop)
        return pc

    def user(self, name):
        (self.directory / name).mkdir()
        user = User(self.devnet, self.directory / name)
        user.env["CIRO_TOKEN"] = self.devnet.administer("token", "create", "--name", name, "--can", "submit")
        return user

    def shell(self, user, script, *options, kind="sh"):
        """Runs a job through the command line."""
        run = ["--node", self.devnet.urls()[0], "job", "run", "--type", kind, *options, "--payload", script]
        return subprocess.run(self.devnet.command(*run), env=user.env, capture_output=True, text=True, timeout=120)


@contextlib.contextmanager
def name_server():
    """Yields its address, which is on the loopback."""
    address = f"127.53.{random.randrange(256)}.{random.randrange(1, 255)}"

    def answer():
        with contextlib.suppress(OSError):
            while (question := server.recvfrom(512))[0]:
                asked, client = question
                end = asked.index(0, 12) + 5
                record = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + socket.inet_aton(ADDRESS)
                server.sendto(asked[:2] + b"\x81\x80\0\1\0\1\0\0\0\0" + asked[12:end] + record, client)

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((address, 53))
        threading.Thread(target=answer, daemon=True).start()
        yield address


@contextlib.contextmanager
def sandbox_lab(directory, **node_env):
    if os.geteuid() or subprocess.run(["unshare", "--mount", "true"], capture_output=True).returncode:
        pytest.skip("a PC with sandboxes needs root, and mount namespaces")
    with contextlib.ExitStack() as stack:
        # The worker's account must reach it.
        root = Path(tempfile.mkdtemp(prefix="ciro-pcs-", dir="/var/tmp"))
        root.chmod(0o755)
        stack.callback(shutil.rmtree, root)
        devnet = stack.enter_context(running(directory / "network", 1, "--workers", 0, **node_env))
        devnet.administer("worker", "admission", "closed")
        yield Lab(devnet, directory, root, stack)
