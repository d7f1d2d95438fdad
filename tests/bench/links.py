"""Compares what large files cost with several builds, in turns: `links.py [--only PART] NAME=PROGRAMS...`.

PROGRAMS is a directory with both programs. Each build gets a client, three nodes and six workers, each on a machine of
its own. Run it as root, in a directory on a disk.
"""

import argparse
import contextlib
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from machines import Machine, machines
from turns import Figures, in_turns

LINK_MBIT = 100
WORKERS = 6


class Network:
    """Worker N has the job types `change_N`, whose output is nearly its input, `size_N` and `list_N`."""

    def __init__(self, programs: Path, directory: Path, on: list[Machine]) -> None:
        self.programs, self.directory = programs, directory
        self.client, self.nodes, self.workers = on[0], on[1:4], on[4:]
        self.env = os.environ | {"HOME": str(directory), "RUST_LOG": "warn", "no_proxy": "*"}
        self.env["CIRO_NODE"] = f"http://{self.nodes[0].address}:8080"
        self.processes: list[subprocess.Popen[bytes]] = []

    def command(self, *arguments: object) -> list[str]:
        return self.client.command(self.programs / "ciro-coordinator", *arguments)

    def ask(self, *arguments: object) -> str:
        done = subprocess.run(self.command(*arguments), env=self.env, text=True, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def launch(self, machine: Machine, program: str, *arguments: object, **env: str) -> None:
        with open(self.directory / f"{machine.address}.log", "wb") as log:
            command = machine.command(self.programs / program, *arguments)
            self.processes.append(subprocess.Popen(command, env=self.env | env, stdout=log, stderr=log))

    def start(self) -> None:
        config, members = self.directory / "node.toml", []
        self.ask("generate-config", "test", config)
        for node in self.nodes:
            peer_id = self.ask("identity", "--data-dir", self.directory / node.address)
            members.append(f"/ip4/{node.address}/udp/4001/quic-v1/p2p/{peer_id}")
        for node in self.nodes:
            settings = {
                "CIRO__API__BIND": f"{node.address}:8080",
                "CIRO__NETWORK__LISTEN_ADDRESS": node.address,
                "CIRO__NETWORK__P2P_PORT": "4001",
                "CIRO__NODE__DATA_DIR": str(self.directory / node.address),
                "CIRO__CLUSTER__INITIAL_MEMBERS": ",".join(members),
            }
            self.launch(node, "ciro-coordinator", "start", "--config", config, **settings)
        for number, worker in enumerate(self.workers):
            config = self.directory / f"worker-{number}.toml"
            commands = {"change": ["tail", "-c", "+2"], "size": ["wc", "-c"], "list": ["ls", "{files}"]}
            config.write_text("".join(f"[jobs.{name}_{number}]\ncommand = {line}\n" for name, line in commands.items()))
            flags = ["--network", "ciro-test", "--config", config, "--data-dir", self.directory / worker.address]
            self.launch(worker, "ciro-worker", *flags, *(f"--coordinator={member}" for member in members))
        until(self.is_ready)

    def is_ready(self) -> bool:
        ended = [process.args for process in self.processes if process.poll() is not None]
        assert not ended, ended
        listed = subprocess.run(
            self.command("--json", "worker", "list"), env=self.env, capture_output=True, check=False
        )
        return listed.returncode == 0 and len(json.loads(listed.stdout)["workers"]) == WORKERS

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def new_file(self, size: int, name: str = "in") -> Path:
        subprocess.run(
            f"head -c {size} /dev/urandom >{name} && sync {name}", shell=True, check=True, cwd=self.directory
        )
        return self.directory / name

    def wait_for_copies(self) -> None:
        def copies(node: Machine) -> set[str]:
            return {path.name for path in (self.directory / node.address / "files").glob("*.blocks")}

        until(lambda: all(copies(node) == copies(self.nodes[0]) for node in self.nodes))

    def cpu_seconds(self) -> float:
        """Of the nodes, the workers and their jobs, and of the commands that have ended."""
        stats = [Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in self.processes]
        ticks = sum(int(field) for fields in stats for field in fields[11:15])
        return ticks / os.sysconf("SC_CLK_TCK") + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    def limit_links(self) -> None:
        for machine in [self.client, *self.nodes, *self.workers]:
            machine.limit(LINK_MBIT)


def until(holds: Callable[[], bool]) -> None:
    give_up = time.monotonic() + 300
    while not holds():
        assert time.monotonic() < give_up, "the network makes no progress"
        time.sleep(0.1)


def spent(meter: Callable[[], float], work: Callable[[], Any]) -> float:
    before = meter()
    work()
    return meter() - before


def there_and_back(network: Network) -> Figures:
    file = network.new_file(512 << 20)

    def run() -> None:
        network.ask("job", "run", "--type", "change_0", file, "--output", network.directory / "out")
        network.wait_for_copies()

    def unit() -> float:
        return spent(network.cpu_seconds, lambda: subprocess.check_output(["openssl", "dgst", "-sha256", file]))

    # On a virtual machine the first use of a page of memory can cost more than its bytes.
    subprocess.run([sys.executable, "-c", "b'x' * (6 << 30)"], check=True)
    before, seconds, after = unit(), spent(network.cpu_seconds, run), unit()
    return {"s of CPU time for 512 MiB there and back": seconds, "in units": seconds * 2 / (before + after)}


def shared_again(network: Network) -> Figures:
    model = network.new_file(1 << 30, "model")
    time.sleep(62)
    submit = ["job", "submit", "--type", "list_0", "--share", f"model={model}", "--payload", "x", "--wait"]
    network.ask(*submit)
    network.wait_for_copies()
    with subprocess.Popen(network.command(*submit), env=network.env, stdout=subprocess.DEVNULL) as process:
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        read = int(Path(f"/proc/{process.pid}/io").read_text().split()[1])
    assert process.returncode == 0
    return {"MiB that a second submission with a shared file of 1 GiB reads": read / (1 << 20)}


def transfers(network: Network) -> Figures:
    network.limit_links()
    file = network.new_file(100_000_000)
    plain = network.client.seconds_to_send(file, network.nodes[0])

    def stages(first: int, second: int) -> float:
        """The first stage has its input already."""
        network.ask("job", "run", "--type", f"size_{first}", file)
        begun = time.monotonic()
        parent = network.ask("job", "submit", "--type", f"change_{first}", file)
        assert network.ask("job", "run", "--type", f"size_{second}", "--input-of", parent) == "99999999"
        return time.monotonic() - begun

    durable = spent(time.monotonic, lambda: network.ask("file", "put", file))
    network.wait_for_copies()
    other = stages(0, 1)
    network.wait_for_copies()
    file = network.new_file(100_000_000)
    network.ask("file", "put", file)
    network.wait_for_copies()
    same = stages(0, 0)
    network.wait_for_copies()
    seconds = {"until durable": durable, "to a stage on another worker": other, "to a stage on the same one": same}
    return {f"plain transfers for 100 MB {name}": it / plain for name, it in seconds.items()}


def spread(network: Network) -> Figures:
    network.limit_links()

    def largest_share() -> float:
        file = network.new_file(8_000_000)
        network.ask("file", "put", file)
        network.wait_for_copies()
        before = [node.sent_bytes() for node in network.nodes]
        network.ask("job", "wait", *(network.ask("job", "submit", "--type", f"size_{n}", file) for n in range(WORKERS)))
        sent = [node.sent_bytes() - earlier for node, earlier in zip(network.nodes, before, strict=True)]
        return max(sent) / sum(sent)

    return {"largest share of a node when six workers fetch a file": sum(largest_share() for _ in range(10)) / 10}


@contextlib.contextmanager
def running(argument: str) -> Iterator[Network]:
    with machines(4 + WORKERS) as on, tempfile.TemporaryDirectory(dir=".") as directory:
        network = Network(Path(argument.partition("=")[2]).resolve(), Path(directory).resolve(), on)
        try:
            network.start()
            yield network
        finally:
            network.stop()


def main() -> None:
    parts = {"cpu": (there_and_back, 3), "again": (shared_again, 1), "transfers": (transfers, 5), "spread": (spread, 1)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=parts)
    parser.add_argument("--turns", type=int)
    parser.add_argument("builds", nargs="+")
    arguments = parser.parse_args()
    print(*(f"{build.partition('=')[0]:>10}" for build in arguments.builds), " ratio", flush=True)
    for measure, turns in (parts[name] for name in arguments.only or parts):
        with contextlib.ExitStack() as stack:
            networks = [stack.enter_context(running(build)) for build in arguments.builds]
            in_turns(networks, measure, arguments.turns or turns)


if __name__ == "__main__":
    main()
