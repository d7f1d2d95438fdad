"""A person at a terminal who uses the command `ciro` in a project."""

import contextlib
import fcntl
import json
import os
import pty
import re
import signal
import struct
import subprocess
import sys
import termios
import textwrap
import threading
import time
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
# At SIGINT or SIGTERM it needs 4 seconds to write the file that its argument names.
SLOW_SAVER = """
import signal, sys, time
def save(*_):
    with open(sys.argv[1], "w") as file:
        time.sleep(4)
        print("saving", flush=True)
        file.write("whole")
    sys.exit()
if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
    signal.signal(signal.SIGINT, save)
signal.signal(signal.SIGTERM, save)
print("training", flush=True)
time.sleep(600)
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

    def __call__(self, *arguments, code=0, cwd=None, stdin=subprocess.DEVNULL, **env):
        options = {"cwd": cwd or self.project, "env": {**self.env, **env}, "stdin": stdin}
        done = subprocess.run([*COMMAND, *arguments], capture_output=True, text=True, timeout=600, **options)
        print(f"$ ciro {' '.join(map(str, arguments))}\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
        assert code in (None, done.returncode)
        return done

    def run(self, *arguments, **options):
        """Under `self.name`, which it takes anew."""
        return self("run", *self.new_run(arguments), *arguments, **options)

    def new_run(self, given=()):
        """The usual options, without those that are given."""
        self.name = f"run-{os.urandom(4).hex()}"
        usual = [["--name", self.name], ["--cpus", "0.2"], ["--memory", "256m"], IN_IMAGE]
        return [word for option in usual if option and option[0] not in given for word in option]

    def running(self, *arguments):
        return self.started("run", *self.new_run(arguments), *arguments)

    @contextlib.contextmanager
    def started(self, *arguments):
        """Yields a command in the foreground, whose whole output so far is `shown()`."""
        command = [*COMMAND, *arguments]
        path = self.home / f"{self.name}.txt"
        with path.open("w") as output:
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            process = subprocess.Popen(command, cwd=self.project, env=self.env, **streams)
        process.shown = path.read_text
        try:
            yield process
        finally:
            process.kill()
            process.wait()
            print(path.read_text()[-3000:])

    def on_terminal(self, *arguments, typed=""):
        with Terminal(self, *arguments) as terminal:
            terminal.type(typed)
            terminal.wait()
        return terminal.shown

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


class Terminal:
    """`ciro` in a pseudo-terminal of 24 rows and 91 columns."""

    def __init__(self, user, *arguments):
        self._screen, side = pty.openpty()
        self.resize(24, 91)
        env = {name: value for name, value in user.env.items() if name not in ("COLUMNS", "LINES")}
        streams = {"stdin": side, "stdout": side, "stderr": side}
        command = ["setsid", "--ctty", *COMMAND, *arguments]
        self._process = subprocess.Popen(command, cwd=user.project, env={**env, "TERM": "dumb"}, **streams)
        os.close(side)
        self._bytes = b""
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self.wait()
        os.close(self._screen)
        print(self.shown[-3000:])

    def _read(self):
        # The end of a terminal is an error.
        with contextlib.suppress(OSError):
            while part := os.read(self._screen, 4096):
                self._bytes += part

    @property
    def shown(self):
        return self._bytes.decode(errors="replace").replace("\r\n", "\n")

    def resize(self, rows, columns):
        fcntl.ioctl(self._screen, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def type(self, text, until_shown=""):
        start = len(self.shown)
        os.write(self._screen, text.encode())
        until(lambda: re.search(until_shown, self.shown[start:]))

    def repeat(self, text, until_shown):
        """For keys whose effect depends on a moment that the terminal does not show."""
        start = len(self.shown)

        def is_shown():
            self.type(text)
            time.sleep(0.3)
            return re.search(until_shown, self.shown[start:])

        until(is_shown)

    def interrupt(self):
        """Ends the shell's foreground program with Ctrl-C."""
        self.type("\x03")
        self.repeat("\x03 echo back-$((6 * 7))\n", "back-42")

    def wait(self):
        code = self._process.wait(timeout=600)
        self._reader.join()
        return code


OURS = (".ciro-changes", "ciro-output.log", "ciro-run.json", ".ciro-fetched")


def write(directory, files):
    for name, content in files.items():
        path = Path(directory, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content if isinstance(content, bytes) else textwrap.dedent(content).encode())


def read(directory):
    files = (path for path in directory.rglob("*") if not path.is_dir())
    return {path.relative_to(directory).as_posix(): path.read_bytes().decode("latin-1") for path in files}
