"""What a crowd of simulated workers costs three nodes with default settings: `crowd.py WORKERS [PART...]`.

It starts a network of its own, and prints the figures as JSON. The programs are those in CIRO_BIN_DIR, and
CIRO_CROWD_WORKER may name another `ciro-worker`. With CIRO_CROWD_QUIC=1 the workers are given QUIC addresses. The parts,
by default all:

  jobs    200 jobs a second: the CPU time that they add to that of the idle crowd, and the time to an award
  mixed   the same for a type that half of the workers run, beside jobs that fit one worker, a job whose price is too
          low for all, and ten workers that join and leave every few seconds
  kills   a follower and then the leader are killed and restarted: how many workers are marked offline

The part `stays` runs only if it is named: the crowd is idle for ten minutes, and then gets one job.
"""

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

BIN = Path(os.environ["CIRO_BIN_DIR"])
WORKER = os.environ.get("CIRO_CROWD_WORKER", BIN / "ciro-worker")
QUIC = bool(os.environ.get("CIRO_CROWD_QUIC"))
SECONDS = 20


def devnet(*arguments: str) -> bytes:
    return subprocess.check_output([Path(__file__).parents[2] / "scripts/devnet.sh", *arguments])


def nodes() -> list[Any]:
    return list(json.loads(devnet("status", "--json"))["nodes"])


def get(node: Any, path: str) -> Any:
    with urllib.request.urlopen(node["api"] + path) as answer:
        return json.load(answer)


def ciro(all_nodes: list[Any], *arguments: str) -> Any:
    urls = ",".join(node["api"] for node in all_nodes)
    return json.loads(subprocess.check_output([BIN / "ciro-coordinator", "--node", urls, "--json", *arguments]))


def seconds_until(is_done: Callable[[], bool]) -> float:
    begun = time.monotonic()
    while not is_done():
        assert time.monotonic() < begun + 600, "not within ten minutes"
        time.sleep(1)
    return round(time.monotonic() - begun)


def idle_us_per_sec(seconds: int) -> float:
    """The CPU time of all nodes together."""
    stats = [Path(f"/proc/{node['pid']}/stat") for node in nodes()]

    def ticks() -> int:
        return sum(int(it) for stat in stats for it in stat.read_text().rsplit(")")[1].split()[11:13])

    before = ticks()
    time.sleep(seconds)
    return (ticks() - before) / os.sysconf("SC_CLK_TCK") * 1e6 / seconds


class Crowd:
    def __init__(self, directory: Path) -> None:
        self.directory, self.processes = directory, list[subprocess.Popen[bytes]]()
        self.figures: dict[str, float] = {}
        self.idle_us = 0.0

    def start(self, count: int, kind: str) -> "subprocess.Popen[bytes]":
        """Starts workers that run `noop` and one more type."""
        config = self.directory / f"{kind}.toml"
        config.write_text(f"[jobs.{kind}]\nbuiltin = 'noop'\n")
        # The file has QUIC addresses. A worker that is given host names uses TCP.
        members = (self.directory / "members").read_text().strip().split(",")
        if not QUIC:
            members = [it.replace("udp", "tcp").replace("/quic-v1", "") for it in members]
        command = [WORKER, "--config", config, "--data-dir", self.directory / kind, "--network=ciro-devnet"]
        command += [f"--simulate={count}", "--price=1000", "--simulate-price-spread=1000"]
        with config.with_suffix(".log").open("a") as log:
            self.processes.append(subprocess.Popen([*command, *(f"--coordinator={it}" for it in members)], stderr=log))
        return self.processes[-1]

    def join(self, workers: int) -> None:
        node, alone = nodes()[0], idle_us_per_sec(5)
        for count, kind in [(workers // 2, "half"), (workers - workers // 2 - 1, "other"), (1, "rare")]:
            self.start(count, kind)
        self.note(workers=workers, join_secs=seconds_until(lambda: get(node, "/status")["workers"]["online"] >= workers))
        # In its first minute a worker repeats its registration more often, and moves its connections to TCP.
        time.sleep(62)
        self.idle_us = idle_us_per_sec(30)
        self.note(idle_us_per_worker_and_sec=round((self.idle_us - alone) / workers))

    def jobs(self, kind: str = "noop", prefix: str = "") -> None:
        load = ["--workers=1", "--waiting=0", f"--type={kind}", f"--duration-secs={SECONDS}"]
        results = ciro(nodes(), "bench", "market", *load)["results"]
        added = results["nodes_cpu_us_per_job"] - self.idle_us / results["awards_per_sec"]
        p99 = results["announce_to_award_latency"]["p99_us"] / 1000
        self.note(prefix, added_us_per_job=round(added), award_p99_ms=p99, node_mib=results["largest_node_mib"])

    def mixed(self) -> None:
        def disturb() -> None:
            ciro(all_nodes, "job", "submit", "--type=half", "--payload=", "--max-price=1", "--tag=unwanted")
            while time.monotonic() < end:
                visitors = self.start(10, "visitor")
                ciro(all_nodes, "job", "submit", "--type=rare", "--payload=", "--wait")
                time.sleep(2)
                visitors.terminate()
                visitors.wait()
            ciro(all_nodes, "job", "cancel", "--tag=unwanted")

        # The bench waits for all jobs to end, after its warm-up and at its end.
        all_nodes, end, thread = nodes(), time.monotonic() + SECONDS, threading.Timer(6, disturb)
        thread.start()
        self.jobs("half", "mixed_")
        thread.join()

    def kills(self) -> None:
        # The last visitors of `mixed` were idle, so their absence is noticed late.
        seconds_until(lambda: get(nodes()[0], "/status")["workers"]["online"] == self.figures["workers"])
        for role in ["follower", "leader"]:
            number, node = next((n, it) for n, it in enumerate(nodes(), 1) if it["role"] == role)
            events = get(node, "/status")["journal_seq"]
            devnet("kill", str(number))
            time.sleep(15)
            devnet("start", str(number))
            back = seconds_until(lambda it=node: get(it, "/network/stats")["peers_connected"] >= self.figures["workers"])
            # Without jobs, only a worker that changes its state makes an event.
            self.note(f"{role}_", state_changes=get(node, "/status")["journal_seq"] - events, reconnect_secs=back)

    def stays(self) -> None:
        node = nodes()[0]
        events = get(node, "/status")["journal_seq"]
        time.sleep(600)
        status = get(node, "/status")
        self.note(state_changes=status["journal_seq"] - events, online_after_ten_minutes=status["workers"]["online"])
        begun = time.monotonic()
        ciro(nodes(), "job", "submit", "--type=noop", "--payload=", "--wait")
        self.note(job_ms=round((time.monotonic() - begun) * 1000))

    def note(self, prefix: str = "", **figures: float) -> None:
        self.figures.update({prefix + name: value for name, value in figures.items()})
        print(prefix, figures, file=sys.stderr)


with tempfile.TemporaryDirectory(prefix="ciro-crowd-") as temporary:
    os.environ.update(CIRO_DEVNET_DIR=f"{temporary}/network", RUST_LOG="warn")
    crowd = Crowd(Path(os.environ["CIRO_DEVNET_DIR"]))
    try:
        devnet("up", "3", "--workers", "0", "--kafka", "none")
        crowd.join(int(sys.argv[1]))
        for part in sys.argv[2:] or ["jobs", "mixed", "kills"]:
            getattr(crowd, part)()
        print(json.dumps({"results": crowd.figures}))
    finally:
        for process in crowd.processes:
            process.kill()
            process.wait()
        devnet("down")
