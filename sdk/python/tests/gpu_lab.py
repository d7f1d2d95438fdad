"""PCs with one GPU each, whose nvidia-smi is a script. They have no sandbox, so a run can tell that script its load."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

from conftest import running, until
from run_user import User

PYTHON = os.path.realpath(sys.executable)
CONFIG = """
[worker]
name = "{name}"
max_parallel_jobs = {slots}
shutdown_grace_secs = 0
[capabilities]
ram_mb = 2048
[price]
per_gpu_hour = "{price}"
[jobs.sh]
command = ["sh"]
[jobs.python3_{minor}]
command = ["{python}", "-S", "{{files}}/.ciro-packages/ciro_runner.py", "{{files}}", "{{outputs}}"]
checkpoints = true
client_secrets = ["FUNCTION_SECRETS"]
"""
# A program with three arguments: a PC, the load that it sets on the GPU there, and for how many seconds.
USES_GPU = """
import os, pathlib, sys, time
def set_load(text):
    (pc / "next").write_text(text + "\\n")
    os.replace(pc / "next", pc / "load")
pc = pathlib.Path(LAB, sys.argv[1])
print("start", time.time(), flush=True)
set_load(sys.argv[2])
try:
    time.sleep(float(sys.argv[3]))
finally:
    set_load("0, 1")
    print("end", time.time(), flush=True)
"""


class Pc:
    def __init__(self, lab, name, gpu, price, slots):
        self.lab, self.name, self.directory = lab, name, lab.directory / name
        self.directory.mkdir()
        shutil.copy(Path(__file__).with_name("programs") / "nvidia_smi.sh", self.directory / "nvidia-smi")
        values = {"name": name, "price": price, "slots": slots, "minor": sys.version_info.minor, "python": PYTHON}
        self.write({"worker.toml": CONFIG.format(**values), "gpu": gpu})
        self.owner_stops()
        self.command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-worker"), "--config=worker.toml", "--data-dir=data"]

    def write(self, files):
        for name, text in files.items():
            (self.directory / "draft").write_text(text + "\n" * bool(text))
            (self.directory / "draft").replace(self.directory / name)

    def owner_trains(self):
        self.write({"programs": "/home/eva/venv/bin/python, 9000", "load": "95, 9300"})

    def owner_stops(self):
        self.write({"programs": "", "load": "0, 1"})

    def start(self, **env):
        env = {**os.environ, "PATH": f"{self.directory}:{os.environ['PATH']}", "RUST_LOG": "warn", **env}
        command = [*self.command, f"--coordinator={self.lab.devnet.p2p_addresses()[0]}"]
        self.process = subprocess.Popen(command, cwd=self.directory, env=env)

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def order(self, *arguments):
        subprocess.run([*self.command, *arguments], cwd=self.directory, check=True)

    def shown(self):
        """The PC's item in `GET /shares`."""
        workers = json.loads(self.lab.devnet.administer("--json", "share", "list"))["workers"]
        return next((it for it in workers if it["name"] == self.name), {})

    def until_state(self, state):
        until(lambda: self.shown().get("state") == state)


class Lab:
    def __init__(self, devnet, directory, stack):
        self.devnet, self.directory, self.stack = devnet, directory, stack

    def pc(self, name, gpu="NVIDIA L4, 23034", price=3600, slots=4, **env):
        pc = Pc(self, name, gpu, price, slots)
        pc.start(**env)
        self.stack.callback(pc.stop)
        pc.until_state("online")
        return pc

    def user(self, name):
        (self.directory / name).mkdir()
        user = User(self.devnet, self.directory / name)
        user.env["CIRO_TOKEN"] = self.devnet.administer("token", "create", "--name", name, "--can", "submit")
        user.write({"use.py": USES_GPU.replace("LAB", repr(str(self.directory)))})
        return user

    def metrics(self):
        token = self.devnet.administer("token", "create", "--name", "prometheus", "--can", "metrics")
        headers = {"Authorization": f"Bearer {token.strip()}"}
        request = urllib.request.Request(f"{self.devnet.urls()[0]}/metrics", headers=headers)
        return urllib.request.urlopen(request).read().decode()

    def job(self, name):
        return json.loads(self.devnet.administer("--json", "job", "get", name))


@contextlib.contextmanager
def gpu_lab(directory, nodes=1, **node_env):
    with contextlib.ExitStack() as stack:
        devnet = stack.enter_context(running(directory / "network", nodes, "--workers", 0, "--secure", **node_env))
        yield Lab(devnet, directory, stack)
