"""Kills a node and a worker in turn with SIGKILL, and starts each again.

In the first quarter, a node is made the leader before it is killed. Afterwards node 1 leads, so that it has the same
role in both compared quarters, and what a leader collects has time to show.
"""

import time
from collections import Counter
from random import Random

from network import Network

INTERVAL_SECS = 180

# Long enough for an election, and for the leader to give the jobs of a worker to others.
DOWN_SECS = 15


def run(network: Network, random: Random, seconds: int) -> Counter[str]:
    began = time.monotonic()
    interval = min(INTERVAL_SECS, seconds // 3)
    counts: Counter[str] = Counter()
    for turn, moment in enumerate(range(interval // 2, seconds, interval)):
        time.sleep(max(0, began + moment - time.monotonic()))
        if turn % 2 == 1:
            member, role = _choose_worker(network, random), "worker"
        else:
            member, role = f"node-{random.randint(2, 3)}", "leader" if moment < seconds / 4 else "follower"
        if role == "leader":
            network.make_leader(member)
        network.kill(member)
        print(f"{time.monotonic() - began:.0f} s: killed {member}, a {role}")
        counts[f"killed {role}s"] += 1
        time.sleep(DOWN_SECS)
        network.start(member)
        network.make_leader("node-1")
    return counts


def _choose_worker(network: Network, random: Random) -> str:
    """Prefers one whose job has saved a checkpoint, and waits a minute for that."""
    workers = ["worker-2", "worker-3", "worker-4"]
    for _ in range(30):
        jobs = network.get("/jobs?state=running&type=steps")["jobs"]
        saving = {job["worker_id"] for job in jobs if job.get("saved")}
        if preferred := [worker for worker in workers if network.ids[worker] in saving]:
            return random.choice(preferred)
        time.sleep(2)
    return random.choice(workers)
