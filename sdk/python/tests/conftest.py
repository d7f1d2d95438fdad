"""Development networks for the tests, started by scripts/devnet.sh from the programs in CIRO_BIN_DIR."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from ciro import Client

ROOT = Path(__file__).parents[3]
PYTHON_IMAGE = os.environ.get("CIRO_TEST_PYTHON_IMAGE")
IMAGE = os.environ.get("CIRO_TEST_IMAGE")

# A script's background processes ignore SIGINT, and so would all that the tests start.
signal.signal(signal.SIGINT, signal.default_int_handler)
# OpenAI's client otherwise builds its classes at their first use, which fails if two threads do it at once.
os.environ["DEFER_PYDANTIC_BUILD"] = "false"


# The files that take longest. They begin first, so that no process of xdist ends long after the others.
SLOWEST = "sweeps run_gpus pools_cases run shell_cases run_packages sandbox functions projects ssh executor".split()


def pytest_configure(config):
    # Otherwise xdist begins with the files that have the most tests.
    config.option.loadscopereorder = False


def pytest_collection_modifyitems(items):
    places = {f"test_{name}.py": place for place, name in enumerate(SLOWEST)}
    items.sort(key=lambda item: places.get(item.path.name, len(places)))


class Devnet:
    def __init__(self, directory):
        self.directory = directory
        self.env = {
            **os.environ,
            "CIRO_DEVNET_DIR": str(directory),
            "CIRO_DEVNET_WORKER_FLAGS": "--noop",
            "CIRO_WORKER__JOBS__CAT__COMMAND": "cat",
            "CIRO_WORKER__JOBS__SH__COMMAND": '["bash", "{input}", "{files}"]',
            "CIRO_WORKER__JOBS__SH__CLIENT_SECRETS": '["DB_NAME", "DB_PASSWORD"]',
            "CIRO_WORKER__JOBS__DIR__COMMAND": '["bash", "{input}", "{files}", "{outputs}"]',
            "CIRO_WORKER__JOBS__DIR__CHECKPOINTS": "true",
            "CIRO_WORKER__JOBS__GUNZIP__COMMAND": '["sh", "-c", "gunzip $0; cd ${0%/*}; ls; cat *", "{named_input}"]',
            "RUST_LOG": "warn",
        }

    def __call__(self, *arguments):
        command = [ROOT / "scripts/devnet.sh", *map(str, arguments)]
        return subprocess.check_output(command, env=self.env, text=True)

    def nodes(self):
        return json.loads(self("status", "--json"))["nodes"]

    def p2p_addresses(self):
        """Read from the file, as `urls` are."""
        return (self.directory / "members").read_text().split(",")

    def workers(self):
        return json.loads(self("status", "--json"))["workers"]

    def kill_and_start(self, worker_id):
        (path,) = [it for it in self.directory.glob("worker-*/data/worker.json") if worker_id in it.read_text()]
        for action in ["kill", "start"]:
            self(action, path.parents[1].name.replace("worker-", "w"))

    def urls(self):
        """Read from the files, because nearly every test asks, and `status` starts a hundred processes."""
        return [f"http://127.0.0.1:{int(path.read_text())}" for path in sorted(self.directory.glob("node-*/api.port"))]

    def command(self, *arguments):
        return [Path(os.environ["CIRO_BIN_DIR"], "ciro-coordinator"), *arguments]

    def cli(self, *arguments, typed="", **env):
        return subprocess.check_output(self.command(*arguments), env={**os.environ, **env}, input=typed, text=True)

    def administer(self, *arguments):
        return self.cli(f"--local={self.directory}/node-1/data", *arguments).strip()


@contextlib.contextmanager
def running(directory, *options, **env):
    devnet = Devnet(directory)
    devnet.env.update(env)
    try:
        devnet("up", *options, "--kafka", "none")
        yield devnet
    finally:
        devnet("down")


@contextlib.contextmanager
def running_apart(directory):
    """A node and two workers whose functions see neither each other's temporary files nor those of the tests."""
    unshare = ["unshare", "--user", "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], capture_output=True).returncode:
        pytest.skip("this needs mount namespaces")
    python = [os.path.realpath(sys.executable), "-S", "{files}/.ciro-packages/ciro_runner.py", "{files}", "{outputs}"]
    hide = Path(__file__).with_name("programs") / "apart.sh"
    command = [*unshare, "sh", str(hide), tempfile.gettempdir(), str(directory), *python]
    job_type = f"CIRO_WORKER__JOBS__PYTHON3_{sys.version_info.minor}"
    variables = {f"{job_type}__COMMAND": json.dumps(command), f"{job_type}__SSH": "false"}
    with running(directory, 1, "--workers", 2, **variables) as devnet:
        yield devnet


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    """It ends with its file, because three idle nodes of a debug build take a fifth of a core."""
    with running(tmp_path_factory.mktemp("devnet"), 3, *["--containers"] * bool(IMAGE)) as devnet:
        yield devnet


@pytest.fixture
def ciro(devnet):
    with Client(devnet.urls()) as client:
        yield client


@pytest.fixture(params=["command", "container"] if IMAGE else ["command"])
def script(request, ciro):
    """Submits a shell script, which has its directories in $FILES and $OUT."""

    def submit(text, **options):
        if request.param == "command":
            return ciro.submit("dir", f"FILES=$1 OUT=$2; {text}", **options)
        args = ["sh", "-c", f"FILES=/work OUT=/work/outputs; {text}"]
        return ciro.submit("container", image=IMAGE, args=args, outputs=True, **options)

    return submit


@pytest.fixture(params=["container"] if PYTHON_IMAGE else ["command"])
def function(ciro):
    return lambda **options: ciro.function(**options, **({"image": PYTHON_IMAGE} if PYTHON_IMAGE else {}))


@pytest.fixture
def python(devnet):
    def run(*arguments, **options):
        env = {**os.environ, "CIRO_NODE": devnet.urls()[0]}
        return subprocess.check_output([sys.executable, *arguments], env=env, text=True, timeout=900, **options)

    return run


@pytest.fixture
def cli(devnet):
    """Runs the command line, and returns the ended process."""

    def run(*arguments, code=0, node=None, **options):
        command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-coordinator"), "--node", node or url, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
        assert code in (None, done.returncode), done.stderr
        return done

    url = devnet.urls()[0]
    return run


@pytest.fixture(autouse=True)
def no_settings_of_this_user(monkeypatch, tmp_path):
    for name in ["CIRO_NODE", "CIRO_TOKEN", "CIRO_TOKEN_FILE", "CIRO_PROXY", "CIRO_CLIENT_CERTIFICATE"]:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.chdir(tmp_path)


def until(check, seconds=120, about=str):
    """A check that starts a program leaves half of the time to the work that it waits for.

    `about` returns a text for the message of a failure.
    """
    deadline = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        if found := check():
            return found
        now = time.monotonic()
        assert now < deadline, f"the condition never held {about()}"
        time.sleep(min(max(now - began, 0.05), 1))
