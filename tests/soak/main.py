"""The soak, on the network that scripts/soak.sh has started."""

import argparse
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

from ciro import Client

import books
import growth
import kills
import load
import samples
from network import PATIENCE_SECS, Network, becomes_true

# A full run that has none of one of these has not tested what it claims to.
REQUIRED = (
    "calls in a kept process",
    "jobs continued from a checkpoint",
    "passed checks",
    "prepaid jobs",
    "removed jobs",
)


def main() -> int:
    arguments = parse_arguments()
    seconds = arguments.minutes * 60
    network = Network(arguments.dir, arguments.program)
    clients = prepare(network)

    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        sampling = pool.submit(samples.run, network, stop)
        copying = pool.submit(books.copy_jobs, network, stop)
        killing = pool.submit(kills.run, network, Random(f"kills {arguments.seed}"), seconds)
        try:
            outcome = load.run(clients, network.ids["worker-1"], arguments.image, Random(arguments.seed), seconds)
            counts = outcome.counts + killing.result()
            faults = [*outcome.faults, *leftovers(network)]
        finally:
            stop.set()

    jobs = copying.result()
    counts.update(count_jobs(network, jobs))
    rows = growth.compare(sampling.result(), seconds)
    print("", growth.table(rows), "", *(f"{count:6} {name}" for name, count in sorted(counts.items())), "", sep="\n")

    faults += books.faults_of_jobs(network, jobs, outcome.expected)
    faults += books.faults_of_money(network, jobs, clients[0])
    if seconds >= growth.JUDGED_FROM_SECS:
        faults += [f"{row.name} has grown" for row in rows if row.has_grown()]
        faults += [f"the run had no {name}" for name in REQUIRED if counts[name] == 0]
    else:
        print("GROWTH WAS NOT JUDGED: the run is too short")
    for fault in faults:
        print(f"FAULT: {fault}")
    print(f"the soak with --seed {arguments.seed} has {'failed' if faults else 'passed'}")
    return 1 if faults else 0


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, type in {"minutes": int, "seed": int, "dir": Path, "program": Path, "image": str}.items():
        parser.add_argument(f"--{name}", type=type, required=True)
    return parser.parse_args()


def prepare(network: Network) -> list[Client]:
    """Makes two workers strangers, and returns a prepaid client and one that does not pay."""
    network.make_leader("node-1")
    for worker in ("worker-3", "worker-4"):
        network.admin("worker", "distrust", network.ids[worker])
    tokens = [network.admin("token", "create", "--name", name, "--can", "submit") for name in ("lab", "guest")]
    network.admin("balance", "bind", "lab", "--max-price", str(load.MAX_PRICE))
    network.admin("balance", "credit", "lab", str(books.CREDIT))
    # The prepaid client begins with a node that is killed, and the other one with the node that is measured.
    nodes = [network.urls[::-1], network.urls]
    return [Client(urls, token=token, patience=PATIENCE_SECS) for urls, token in zip(nodes, tokens, strict=True)]


def leftovers(network: Network) -> Iterator[str]:
    """When all jobs have ended and kept processes have expired, nothing of them may remain, also on killed workers."""

    def directories() -> list[str]:
        return [str(path) for path in network.directory.glob("worker-*/data/work/*")]

    if not becomes_true(lambda: not network.get("/jobs")["jobs"]):
        yield "some jobs have not ended"
    if not becomes_true(lambda: samples.containers() == 0):
        yield f"{samples.containers()} containers are left"
    if not becomes_true(lambda: not directories()):
        yield f"working directories are left: {directories()}"


def count_jobs(network: Network, jobs: books.Jobs) -> Counter[str]:
    return Counter(
        {
            "jobs in all": len(jobs),
            "checks": sum(bool(job.get("check_of")) for job in jobs.values()),
            "passed checks": sum((job.get("check") or {}).get("state") == "passed" for job in jobs.values()),
            "prepaid jobs": sum(job["prepaid"] for job in jobs.values()),
            "jobs with several attempts": sum(job["attempt"] > 1 for job in jobs.values()),
            "removed jobs": network.metric("ciro_finished_jobs_removed_total"),
        }
    )


if __name__ == "__main__":
    sys.exit(main())
