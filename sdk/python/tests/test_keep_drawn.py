"""Drawn runs under drawn faults. After all is healed, the laptop has every file that a program has closed.

A round has five runs side by side, so a fault meets them at different moments, and each is a neighbour of the others.
CIRO_TEST_SEED repeats a test.
"""

import contextlib
import json
import os
import random
import runpy
import signal
import threading
import time
from pathlib import Path

import pytest
from conftest import PYTHON_IMAGE, until
from proxy import Proxy
from run_user import read
from small_lab import MIB, PRICE_PER_SECOND, small_lab

from ciro._runs.run import time_of

WRITER = Path(__file__).with_name("programs") / "drawn_writer.py"
content = runpy.run_path(str(WRITER))["content"]
RUNS_PER_ROUND = 5
FAULTS_SECS = 5
ENDS = [
    *["exit 0"] * 3,
    *("exit 3", "exit 141", "crash at its exit", "killed in a write", "error in a write"),
    *("cancel", "cancel with a handler", "in the background"),
]
FAULTS = [
    *(f"{what} the {whom}" for what in ("kill", "cut off") for whom in ("worker", "node", "client")),
    *(f"fill the disk of the {whom}" for whom in ("worker", "node", "client")),
    *("others fill the store", "others store a file", "fetch"),
]


def draw_plan(draw):
    names = draw.sample(["model.pt", "best.pt", "metrics.json", "runs/events", "runs/deep/frame"], draw.randint(1, 4))
    sizes = {name: draw.choice([0, 10, 5000, 300_000, 1_200_000, 2_500_000]) for name in names}
    hows = ["in place", "slowly", "rename"]
    steps = [
        (name, sizes[name], draw.choice(hows), draw.random() / 2) for name in draw.choices(names, k=draw.randint(1, 14))
    ]
    return {"seed": draw.getrandbits(32), "steps": steps, "end": draw.choice(ENDS)}


class Ledgers(threading.Thread):
    """Opens the ledger of each attempt, so that it can be read wherever its directory goes."""

    def __init__(self, worker):
        super().__init__(daemon=True)
        self.worker, self.files = worker, {}
        self.may_begin, self.is_over = threading.Event(), threading.Event()

    def run(self):
        while not self.is_over.wait(0.03):
            for path in self.worker.files("ledger-*"):
                with contextlib.suppress(OSError):
                    if path.name not in self.files:
                        self.files[path.name] = path.open("rb")
                    if self.may_begin.is_set() and not path.stat().st_mode & 0o100:
                        path.chmod(0o755)

    def of(self, plan, attempt):
        """None if the attempt's program has written nothing."""
        file = self.files.get(f"ledger-{plan['seed']}-{attempt}")
        text = os.pread(file.fileno(), 4096, 0).strip() if file else b""
        return json.loads(text) if text else None

    def close(self):
        self.is_over.set()
        self.join()
        for file in self.files.values():
            file.close()


class Run:
    def __init__(self, user, draw, stack):
        self.user, self.plan = user, draw_plan(draw)
        options = ["--save-every", draw.choice(["1s", "1s", "10m"]), *["--resumable"] * draw.randint(0, 1)]
        command = ["--no-packages", "python", "writer.py", json.dumps(self.plan)]
        self.client = stack.enter_context(user.running(*options, *command))
        self.name, self.directory = user.name, user.directory()
        # The files that the laptop has had in a whole version.
        self.had_whole = set()

    def job(self):
        return self.user.job(self.name)

    def is_whole(self, name, data):
        with contextlib.suppress(ValueError, TypeError):
            return data == content(self.plan["seed"], name, *map(int, data.partition(b"\n")[0].split()))
        return False

    def on_laptop(self, name, below=""):
        path = self.directory / below / name
        return path.read_bytes() if path.is_file() else None

    def note_whole_files(self):
        names = {step[0] for step in self.plan["steps"]}
        self.had_whole |= {name for name in names if (data := self.on_laptop(name)) and self.is_whole(name, data)}

    def check_files(self, attempt, ledger, places=("",)):
        for name, closed in ledger["closed"].items():
            versions = [closed, ledger["open"][name]] if name in ledger["open"] else [closed]
            expected = [content(self.plan["seed"], name, attempt, *version) for version in versions]
            found = [self.on_laptop(name, place) for place in places]
            if any(data in expected for data in found):
                continue
            assert name in ledger["open"], (
                f"{self.name} lacks version {closed} of {name}: {[it and it[:20] for it in found]}"
            )
            assert any(data is not None and expected[-1].startswith(data) for data in found), f"{name} of {self.name}"
            if name in self.had_whole and places == ("",):
                earlier = self.on_laptop(name, "ciro-earlier")
                assert earlier and self.is_whole(name, earlier), f"{self.name} has lost its whole {name}"

    def check(self, ledgers):
        job = self.job()
        if ledger := ledgers.of(self.plan, job["attempt"]):
            self.check_files(job["attempt"], ledger)
        for save in job.get("last_saves", []):
            # A run that fails again and again holds a few last saves, among them that of its longest attempt.
            is_replaced = save["place"] == "gone" and "later attempts have taken its place" in save["detail"]
            if (
                save["attempt"] < job["attempt"]
                and not is_replaced
                and (ledger := ledgers.of(self.plan, save["attempt"]))
            ):
                self.check_files(save["attempt"], ledger, ("", f"ciro-attempt-{save['attempt']}"))
        seconds = time_of(job["finished_at"]) - time_of(job["submitted_at"])
        assert int(job["owed"] or 0) <= PRICE_PER_SECOND * seconds + job["attempt"], f"{self.name} pays a second twice"
        assert sum(int(share["owed"]) for share in job.get("shares") or []) == int(job["owed"] or 0)


class Round:
    def __init__(self, lab, user, draw, stack):
        self.lab, self.user, self.draw = lab, user, draw
        self.is_client_cut_off = self.is_node_off = False
        self.proxy = stack.enter_context(
            Proxy(lab.devnet.urls()[0], up=lambda it: None if self.is_client_cut_off else it)
        )
        user.env["CIRO_NODE"] = self.proxy.url
        self.ledgers = Ledgers(lab.worker)
        self.ledgers.start()
        stack.callback(self.ledgers.close)
        stack.callback(self.heal)
        self.runs = [Run(user, draw, stack) for _ in range(RUNS_PER_ROUND)]
        self.cancels = []
        self.stack = stack

    def play(self):
        until(lambda: len(self.ledgers.files) == RUNS_PER_ROUND)
        events = [
            (self.draw.uniform(0, FAULTS_SECS), it) for it in self.draw.choices(FAULTS, k=self.draw.randint(1, 4))
        ]
        events += [(self.draw.uniform(0, FAULTS_SECS), run.name) for run in self.runs if "cancel" in run.plan["end"]]
        print("plans:", {run.name: run.plan for run in self.runs}, "\nevents:", sorted(events), flush=True)
        began = time.monotonic()
        self.ledgers.may_begin.set()
        for at, event in sorted(events):
            time.sleep(max(0, began + at - time.monotonic()))
            self.cause(event)
        time.sleep(self.draw.choice([0, 1, 3, 8]))
        self.heal()

    def cause(self, event):
        lab = self.lab
        disks = {"worker": lab.worker_disk, "node": lab.node_disk, "client": lab.laptop_disk}
        match event.split():
            case ["kill", _, "worker"]:
                lab.worker.kill()
            case ["cut", *_, "worker"]:
                lab.worker.process.send_signal(signal.SIGSTOP)
            case ["kill" | "cut" as what, *_, "node"]:
                with contextlib.suppress(Exception):
                    lab.devnet("kill" if what == "kill" else "pause", 1)
                self.is_node_off = True
            case ["kill", _, "client"]:
                self.draw.choice(self.runs).client.kill()
            case ["cut", *_, "client"]:
                self.is_client_cut_off = True
                self.proxy.break_all()
            case ["fill", *_, whom]:
                disks[whom].fill(leaving=self.draw.choice([0, MIB // 2, 3 * MIB]))
            case ["others", "fill", *_] if not self.is_node_off:
                lab.fill_store()
            case ["others", "store", *_] if not self.is_node_off:
                lab.store_for_others(4)
            case ["fetch"] if not (self.is_node_off or self.is_client_cut_off):
                self.fetch_early(self.draw.choice(self.runs))
            case [name] if name.startswith("run-"):
                self.cancels.append(self.stack.enter_context(self.in_background("cancel", name)))

    def in_background(self, *arguments):
        self.user.name = f"command-{os.urandom(4).hex()}"
        return self.user.started(*arguments)

    def fetch_early(self, run):
        """It is killed if it has to wait."""
        with self.in_background("fetch", run.name) as fetch, contextlib.suppress(Exception):
            fetch.wait(timeout=self.draw.choice([0.6, 3]))
        run.note_whole_files()

    def heal(self):
        for disk in (self.lab.node_disk, self.lab.worker_disk, self.lab.laptop_disk):
            disk.clear()
        self.is_client_cut_off = False
        if self.is_node_off:
            self.lab.devnet("resume")
            self.is_node_off = False
        self.lab.worker.start()
        self.lab.empty_store()

    def has_all_ends(self, run):
        """A worker that was off delivers the last save after the job's end."""
        job = run.job()
        is_saved = job.get("saved", {}).get("last") and job["saved"]["attempt"] == job["attempt"]
        is_listed = any(save["attempt"] == job["attempt"] for save in job.get("last_saves", []))
        return job["finished_at"] and (is_saved or is_listed or not self.ledgers.of(run.plan, job["attempt"]))

    def fetch_and_check(self):
        for cancel in self.cancels:
            cancel.wait(timeout=120)
        for run in self.runs:
            if "cancel" in run.plan["end"] and not run.job()["finished_at"]:
                self.user("cancel", run.name)
        for run in self.runs:
            until(lambda run=run: self.has_all_ends(run), seconds=180)
            run.client.wait(timeout=120)
            run.note_whole_files()
        names = [run.name for run in self.runs]
        self.user("fetch", *names)
        first = [read(run.directory) for run in self.runs]
        self.user("fetch", *names)
        for run, files in zip(self.runs, first, strict=True):
            assert read(run.directory) == files, f"the second fetch of {run.name} has changed its files"
            run.check(self.ledgers)
            assert run.job()["files_fetched"]
        until(lambda: not self.lab.worker.last_saves())


@pytest.mark.parametrize(
    "rounds", [2, pytest.param(int(os.environ.get("CIRO_TEST_ROUNDS", "40")), marks=pytest.mark.long, id="all")]
)
@pytest.mark.parametrize("kind", ["container" if PYTHON_IMAGE else "command"])
def test_no_closed_file_of_a_drawn_run_is_lost(tmp_path, kind, rounds):
    first = int(os.environ.get("CIRO_TEST_SEED") or random.getrandbits(32))
    with small_lab(tmp_path, store_mb=160, disk_mb=(400, 256, 256)) as lab:
        user = lab.user()
        user.write({"writer.py": WRITER.read_bytes()})
        for seed in range(first, first + rounds):
            print(f"{kind}, seed {seed}", flush=True)
            lab.until_worker_takes_jobs()
            lab.worker.until_it_has_room()
            with contextlib.ExitStack() as stack:
                one = Round(lab, user, random.Random(seed), stack)
                one.play()
                one.fetch_and_check()
            for run in one.runs:
                for path in filter(Path.is_file, run.directory.rglob("*")):
                    path.unlink()
