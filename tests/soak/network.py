"""The development network that scripts/soak.sh has started: its members, its API and its command line."""

import json
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

DEVNET = Path(__file__).resolve().parents[2] / "scripts/devnet.sh"

# The longest wait for anything. It is long, because the machine may be busy with other work.
PATIENCE_SECS = 240


def output_of(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECS)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
    return done.stdout.strip()


def becomes_true(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + PATIENCE_SECS
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(1)
    return True


class Network:
    """Members are named as their directories are, such as "node-1" and "worker-3"."""

    def __init__(self, directory: Path, program: Path) -> None:
        self.directory = directory
        self._program = program
        self._token = (directory / "admin.token").read_text().strip()
        status = json.loads(output_of(DEVNET, "status", "--json"))
        self.urls: list[str] = [node["api"] for node in status["nodes"]]
        self.ids: dict[str, str] = {f"node-{node['index']}": node["node_id"] for node in status["nodes"]}
        self.ids |= {f"worker-{worker['index']}": worker["worker_id"] for worker in status["workers"]}

    def pid(self, member: str) -> int:
        return int((self.directory / member / "pid").read_text().split()[0])

    def admin(self, *arguments: str) -> str:
        socket = f"--local={self.directory}/node-1/data"
        return output_of(self._program, socket, "--patience", str(PATIENCE_SECS), *arguments)

    def kill(self, member: str) -> None:
        output_of(DEVNET, "kill", _target(member))

    def start(self, member: str) -> None:
        output_of(DEVNET, "start", _target(member))

    def make_leader(self, node: str) -> None:
        def leads() -> bool:
            if self.get("/status")["leader_id"] == self.ids[node]:
                return True
            try:
                self._request("/cluster/transfer-leadership", json.dumps({"to": self.ids[node]}).encode())
            except OSError as error:
                print(f"{node} cannot lead yet: {error}")
            return False

        if not becomes_true(leads):
            raise RuntimeError(f"{node} has not become the leader")

    def get(self, path: str) -> Any:
        return json.loads(self._read(path))

    def metric(self, name: str) -> int:
        values = dict(line.rsplit(" ", 1) for line in self._read("/metrics").splitlines() if line.startswith(name))
        return int(float(values[name]))

    def _read(self, path: str) -> str:
        """Tries again while node 1 cannot answer, as during an election."""
        deadline = time.monotonic() + PATIENCE_SECS
        while True:
            try:
                return self._request(path)
            except OSError as error:
                if getattr(error, "code", 503) != 503 or time.monotonic() > deadline:
                    raise
            time.sleep(1)

    def _request(self, path: str, body: bytes | None = None) -> str:
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        with urllib.request.urlopen(urllib.request.Request(self.urls[0] + path, body, headers), timeout=60) as answer:
            return str(answer.read().decode())


def _target(member: str) -> str:
    return member.replace("node-", "").replace("worker-", "w")
