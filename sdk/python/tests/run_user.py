"""A person at a terminal who uses the command `ciro` in a project."""

import contextlib
import fcntl
import json
import os
import pty
import struct
import subprocess
import sys
import termios
import textwrap
import urllib.request
from pathlib import Path

from conftest import PYTHON_IMAGE, until

COMMAND = [sys.executable, "-m", "ciro"]
IN_IMAGE = ["--image", PYTHON_IMAGE] if PYTHON_IMAGE else []
# It counts in a file, also in a later run, until it gets SIGINT.
TRAINER = """
import os, pathlib, time
model = pathlib.Path("model.txt")
epoch = int(model.read_text()) if model.exists() else 0
print("from epoch", epoch)
try:
    while epoch < int(os.environ.get("EPOCHS", 10**6)):
        epoch += 1
        pathlib.Path("next.txt").write_text(str(epoch))
        os.replace("next.txt", model)
        print("epoch", epoch)
        time.sleep(0.1)
except KeyboardInterrupt:
    pathlib.Path("interrupted.txt").write_text(str(epoch))
    raise
"""


class User:
    def __init__(self, devnet, directory):
        self.devnet, self.home, self.project = devnet, directory / "home", directory / "work/nets"
        self.home.mkdir()
        self.project.mkdir(parents=True)
        self.env = {**os.environ, "HOME": str(self.home), "CIRO_NODE": ",".join(devnet.urls())}
        self.env["XDG_CACHE_HOME"] = str(directory / "cache")
        self.name = f"run-{os.urandom(4).hex()}"

    def write(self, files):
        write(self.project, files)

    def __call__(self, *arguments, code=0, cwd=None, **env):
        options = {"cwd": cwd or self.project, "env": {**self.env, **env}, "stdin": subprocess.DEVNULL}
        done = subprocess.run([*COMMAND, *arguments], capture_output=True, text=True, timeout=600, **options)
        print(f"$ ciro {' '.join(map(str, arguments))}\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
        assert code in (None, done.returncode)
        return done

    def run(self, *arguments, **options):
        """Under `self.name`, which it takes anew."""
        return self("run", *self._new_run(), *arguments, **options)

    def _new_run(self):
        self.name = f"run-{os.urandom(4).hex()}"
        return ["--name", self.name, "--cpus", "0.2", "--memory", "256m", *IN_IMAGE]

    @contextlib.contextmanager
    def running(self, *arguments):
        """Yields a run in the foreground, whose whole output so far is `shown()`."""
        command = [*COMMAND, "run", *self._new_run(), *arguments]
        path = self.home / f"{self.name}.txt"
        with path.open("w") as output:
            process = subprocess.Popen(command, cwd=self.project, env=self.env, stdout=output, stderr=output)
        process.shown = path.read_text
        try:
            yield process
        finally:
            process.kill()
            process.wait()
            print(path.read_text()[-3000:])

    def on_terminal(self, *arguments, typed=b""):
        screen, side = pty.openpty()
        fcntl.ioctl(side, termios.TIOCSWINSZ, struct.pack("4H", 24, 91, 0, 0))
        env = {name: value for name, value in self.env.items() if name not in ("COLUMNS", "LINES")}
        process = subprocess.Popen(
            [*COMMAND, *arguments], cwd=self.project, env=env, stdin=side, stdout=side, stderr=side
        )
        os.close(side)
        os.write(screen, typed)
        shown = b""
        # The end of a terminal is an error.
        with contextlib.suppress(OSError):
            while part := os.read(screen, 4096):
                shown += part
        os.close(screen)
        process.wait()
        print(shown)
        return shown.decode().replace("\r\n", "\n")

    def directory(self, name=None):
        return self.home / "ciro-runs/nets" / (name or self.name)

    def fetched(self, name=None):
        """The run's own files."""
        return {path: text for path, text in read(self.directory(name)).items() if path not in OURS}

    def get(self, path):
        for url in self.devnet.urls():
            with contextlib.suppress(OSError), urllib.request.urlopen(url + path) as answer:
                return json.load(answer)

    def job(self, name=None):
        query = f"/jobs?run=true&name={name or self.name}&consistency=linearizable"
        return until(lambda: (self.get(query) or {}).get("jobs"))[0]

    def until_saved(self):
        return until(lambda: (saved := self.job().get("saved")) and saved["attempt"] and saved)


OURS = ("ciro-output.log", ".ciro-fetched")


def write(directory, files):
    for name, content in files.items():
        path = Path(directory, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content if isinstance(content, bytes) else textwrap.dedent(content).encode())


def read(directory):
    files = (path for path in directory.rglob("*") if not path.is_dir())
    return {path.relative_to(directory).as_posix(): path.read_bytes().decode("latin-1") for path in files}
