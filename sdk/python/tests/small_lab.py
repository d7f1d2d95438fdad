"""A node, a worker and a laptop, each with a disk of some megabytes that a test can fill."""

import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import PYTHON_IMAGE, running, until
from run_user import User

MIB = 1 << 20
# With the 0.2 CPUs of a test's run.
PRICE_PER_SECOND = 200


class Disk:
    def __init__(self, path, mebibytes):
        self.path = path
        path.mkdir(exist_ok=True)
        mount = ["mount", "-t", "tmpfs", "-o", f"size={mebibytes}m", "tmpfs", path]
        if subprocess.run(mount, capture_output=True, check=False).returncode:
            pytest.skip("small disks need root")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        subprocess.run(["umount", "--lazy", self.path], check=True)

    def free_bytes(self):
        about = os.statvfs(self.path)
        return about.f_bavail * about.f_frsize

    def fill(self, leaving=0):
        with contextlib.suppress(OSError), (self.path / "ballast").open("ab", buffering=0) as ballast:
            while (excess := self.free_bytes() - leaving) > 0:
                ballast.write(bytes(min(excess, MIB)))

    def clear(self):
        (self.path / "ballast").unlink(missing_ok=True)


class Worker:
    def __init__(self, devnet, data, env):
        self.data, self.log = data, devnet.directory / "worker.log"
        self.env = {
            **devnet.env,
            "CIRO_WORKER__PRICE__PER_CPU_HOUR": str(PRICE_PER_SECOND * 5 * 3600),
            "CIRO_WORKER__WORKER__SHUTDOWN_GRACE_SECS": "0",
            "CIRO_WORKER__WORKER__MAX_PARALLEL_JOBS": "8",
            "CIRO_WORKER__WORKER__NAME": "pc",
            "RUST_LOG": "info",
            **env,
        }
        program = Path(os.environ["CIRO_BIN_DIR"], "ciro-worker")
        self.command = [program, "--config", devnet.directory / "worker.toml", "--data-dir", data]
        self.network = ["--network", "ciro-devnet", f"--coordinator={devnet.p2p_addresses()[0]}"]
        self.process = None

    def start(self):
        if self.process and self.process.poll() is None:
            return self.process.send_signal(signal.SIGCONT)
        with self.log.open("a") as log:
            self.process = subprocess.Popen([*self.command, *self.network], env=self.env, stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.send_signal(signal.SIGCONT)
        self.process.terminate()
        self.process.wait()

    def order(self, *arguments, code=0):
        options = {"env": self.env, "stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": 120}
        done = subprocess.run([*self.command, *arguments], check=False, **options)
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr

    def until_it_has_room(self):
        """It measures its disk every few seconds, and avoids a job for minutes that it could not take."""
        status = [*self.command, "status", "--json"]

        def room():
            said = subprocess.run(status, env=self.env, capture_output=True, check=False).stdout
            disk = said and json.loads(said)["disk"]
            return disk["for_jobs_bytes"] if disk else 0

        until(lambda: room() > 64 * MIB)

    def last_saves(self):
        return list(self.data.glob("work/last-saves/*/outputs"))

    def file(self, name):
        """Of a running attempt, as soon as its program has made it."""
        return until(lambda: self.files(name))[0]

    def files(self, name):
        with contextlib.suppress(OSError):
            return [
                *self.data.glob(f"work/*/outputs/project/{name}"),
                *self.data.glob(f"work/*/work/outputs/project/{name}"),
            ]
        return []


class Lab:
    def __init__(self, devnet, directory, disks, worker):
        self.devnet, self.directory, self.worker = devnet, directory, worker
        self.node_disk, self.worker_disk, self.laptop_disk = disks
        self.others_token = self.token_for("others")
        self.others_files = []

    def token_for(self, name):
        return self.devnet.administer("token", "create", "--name", name, "--can", "submit")

    def user(self, name="ann"):
        (self.directory / name).mkdir()
        user = User(self.devnet, self.directory / name)
        (self.laptop_disk.path / name).mkdir()
        (user.home / "ciro-runs").symlink_to(self.laptop_disk.path / name)
        user.env["CIRO_TOKEN"] = self.token_for(name)
        return user

    def command(self, *arguments, code=0, **env):
        """Of `ciro-coordinator`, by default for the administrator. Returns both of its outputs."""
        target = ["--node", self.devnet.urls()[0]] if env else [f"--local={self.devnet.directory}/node-1/data"]
        options = {"env": os.environ | env, "stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        done = subprocess.run(self.devnet.command(*target, *arguments), check=False, timeout=120, **options)
        assert code in (None, done.returncode), done.stderr
        return done.stdout + done.stderr if code is not None else done

    def store_for_others(self, mebibytes):
        """Returns whether the store has taken the file."""
        path = self.directory / "upload"
        path.write_bytes(os.urandom(int(mebibytes * MIB)))
        done = self.command("--patience", "1s", "file", "put", path, code=None, CIRO_TOKEN=self.others_token)
        if done.returncode == 0:
            self.others_files.append(done.stdout.strip())
        return done.returncode == 0

    def fill_store(self):
        for mebibytes in (16, 4, 1):
            while self.store_for_others(mebibytes):
                pass

    def empty_store(self):
        if self.others_files:
            self.command("file", "remove", *self.others_files, CIRO_TOKEN=self.others_token)
        self.others_files = []

    def health_of_files(self):
        return json.dumps(json.loads(self.command("--json", "health", code=None).stdout)["components"]["files"])

    def until_worker_takes_jobs(self):
        until(
            lambda: any(it["ready_workers"] for it in json.loads(self.command("--json", "job", "types"))["job_types"])
        )


@contextlib.contextmanager
def small_lab(directory, store_mb=40, disk_mb=(128, 128, 128), node_env=None, **worker_env):
    with contextlib.ExitStack() as stack:
        names = ("node-disk", "worker-disk", "laptop-disk")
        disks = [stack.enter_context(Disk(directory / name, size)) for name, size in zip(names, disk_mb, strict=True)]
        settings = {
            "CIRO__FILES__DIRECTORY": str(disks[0].path / "files"),
            "CIRO__FILES__STORE_MB": str(store_mb),
            "CIRO__CLUSTER__MIN_FREE_DISK_MB": "1",
            **(node_env or {}),
        }
        containers = ["--containers"] * bool(PYTHON_IMAGE)
        devnet = stack.enter_context(running(directory / "network", 1, "--workers", 0, *containers, **settings))
        worker = Worker(devnet, disks[1].path / "data", worker_env)
        worker.start()
        stack.callback(lambda: print(worker.log.read_text()[-6000:]))
        stack.callback(worker.stop)
        lab = Lab(devnet, directory, disks, worker)
        lab.until_worker_takes_jobs()
        yield lab
