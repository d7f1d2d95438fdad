"""Compares what a repeated call costs with several builds, in turns: `calls.py [--only PART] NAME=PROGRAMS:PACKAGE...`.

PROGRAMS is a directory with both programs, and PACKAGE the `sdk/python/src` of the same version. Each build gets three
nodes and three workers. It needs NumPy, Dask and an index of packages. Only `--only distance` measures round
trips. Run that as root in a new network namespace, with `unshare --net`.
"""

import argparse
import contextlib
import functools
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from distance import Distance
from turns import Figures, in_turns

HERE = Path(__file__).resolve().parent
ROUND_TRIP_SECS = 0.1


class Build:
    def __init__(self, argument: str, directory: str) -> None:
        self.name, _, paths = argument.partition("=")
        self.programs, package = map(os.path.abspath, paths.split(":"))
        self.env = os.environ | {
            "CIRO_BIN_DIR": self.programs,
            "CIRO_DEVNET_DIR": f"{directory}/{self.name}",
            "CIRO_DEVNET_WORKER_FLAGS": "--noop",
            "PYTHONPATH": package,
            "RUST_LOG": "warn",
        }

    def output_of(self, *command: object, **env: str) -> bytes:
        return subprocess.check_output(list(map(str, command)), env=self.env | env)

    def devnet(self, *arguments: object) -> bytes:
        return self.output_of(HERE.parents[1] / "scripts/devnet.sh", *arguments)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        try:
            self.devnet("up", 3, "--kafka", "none")
            yield
        finally:
            self.devnet("down")

    def leader(self) -> str:
        return next(
            str(it["api"]) for it in json.loads(self.devnet("status", "--json"))["nodes"] if it["role"] == "leader"
        )

    def node_ports(self) -> set[int]:
        """Also those from which the nodes have dialled."""
        owners = [f"pid={node['pid']}," for node in json.loads(self.devnet("status", "--json"))["nodes"]]
        sockets = self.output_of("ss", "-Hanptu").decode().splitlines()
        return {int(line.split()[4].rpartition(":")[2]) for line in sockets if any(it in line for it in owners)}

    def client(self, measure: str, leader: str = "") -> Any:
        return json.loads(
            self.output_of(sys.executable, HERE / "calls_client.py", measure, CIRO_NODE=leader or self.leader())
        )

    def job_rates(self) -> Figures:
        def rate(kind: str, jobs: int) -> float:
            bench = ["bench", "e2e", "--json", "--node", self.leader(), "--type", kind, "--jobs", jobs]
            return float(json.loads(self.output_of(f"{self.programs}/ciro-coordinator", *bench))["throughput_per_sec"])

        return {"no-op jobs per second": rate("noop", 20_000), "sha256sum jobs per second": rate("sha256", 3000)}


def round_trips(distance: Distance, build: Build) -> Figures:
    """The time that the delay adds to a call, in round trips."""
    nodes, leader = build.node_ports(), build.leader()

    def seconds(are_apart: Callable[[int, int], bool]) -> float:
        with distance.of(ROUND_TRIP_SECS, are_apart):
            return float(build.client("far_call", leader))

    near = seconds(lambda *_: False)
    layouts = {"all machines apart": lambda *_: True, "the nodes together": lambda *ports: not nodes.issuperset(ports)}
    return {f"round trips with {name}": (seconds(layout) - near) / ROUND_TRIP_SECS for name, layout in layouts.items()}


def main() -> None:
    distance = functools.cache(Distance)
    parts: dict[str, tuple[Callable[[Build], Figures], int]] = {
        "call": (lambda build: build.client("near_call"), 7),
        "arrays": (lambda build: build.client("arrays"), 1),
        "dask": (lambda build: build.client("dask_chain"), 5),
        "rates": (lambda build: build.job_rates() | build.client("map_rate"), 5),
        "distance": (lambda build: round_trips(distance(), build), 1),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=parts)
    parser.add_argument("builds", nargs="+")
    arguments = parser.parse_args()
    if "distance" in (arguments.only or []):
        distance()
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as networks:
        builds = [Build(argument, directory) for argument in arguments.builds]
        for build in builds:
            networks.enter_context(build.running())
        print(*(f"{build.name:>10}" for build in builds), " ratio")
        for name in arguments.only or [name for name in parts if name != "distance"]:
            in_turns(builds, *parts[name])


if __name__ == "__main__":
    main()
