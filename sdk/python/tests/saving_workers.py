"""Workers for the job type `train`, which a test kills, stops and pauses."""

import contextlib
import os
import subprocess
from pathlib import Path

from conftest import until

CONFIG = """
[worker]
data_dir = "{directory}/data"
shutdown_grace_secs = 0
{more}
[price]
per_cpu_hour = "3600000"
[jobs.train]
command = {command}
checkpoints = true
"""
SCRIPT = '["sh", "{input}", "{files}", "{outputs}"]'


class Worker:
    def __init__(self, devnet, directory, command=SCRIPT, more=""):
        directory.mkdir()
        (directory / "worker.toml").write_text(CONFIG.format(directory=directory, command=command, more=more))
        self.data = directory / "data"
        self.command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-worker"), "--config", directory / "worker.toml"]
        self.network = ["--network", "ciro-devnet", *(f"--coordinator={it}" for it in devnet.p2p_addresses())]
        self.start()

    def start(self):
        self.process = subprocess.Popen([*self.command, *self.network], env={**os.environ, "RUST_LOG": "error"})

    def order(self, *arguments):
        return subprocess.check_output([*self.command, *arguments], text=True, timeout=300)

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def interrupt(self, how):
        """Ends the running attempt, and takes jobs again."""
        if how == "hand back":
            assert "1 job handed back, 0 jobs still running" in self.order("pause", "--now")
            self.order("resume")
            return
        self.process.kill() if how == "kill" else self.process.terminate()
        self.process.wait()
        self.start()

    def bytes_on_disk(self):
        until(self.data.exists)
        counted = subprocess.run(["du", "--summarize", "--bytes", self.data], capture_output=True, text=True)
        return int(counted.stdout.split()[0])

    def until_it_keeps_no_checkpoint(self):
        until(lambda: not any((self.data / "checkpoints").iterdir()))


@contextlib.contextmanager
def started(*arguments, **options):
    worker = Worker(*arguments, **options)
    try:
        yield worker
    finally:
        worker.stop()
