"""One measurement of `calls.py`, with the package and the node of one build. Prints JSON."""

import functools
import json
import os
import statistics
import sys
import time
import timeit
import urllib.request
from collections.abc import Callable
from typing import Any

import dask
import numpy
from ciro import Client

OPTIONS: dict[str, Any] = {"type": f"python3_{sys.version_info.minor}"}
ciro = Client()


def metric(name: str) -> float:
    """Sums up its samples, apart from those of the routes that no call needs."""
    with urllib.request.urlopen(f"{os.environ['CIRO_NODE']}/metrics") as answer:
        lines = answer.read().decode().splitlines()
    own = [line for line in lines if line.startswith(name) and '"/job-types"' not in line and '"/metrics"' not in line]
    return sum(float(line.split()[-1]) for line in own)


def warm_call() -> Callable[[], object]:
    salt = time.time_ns()
    function = ciro.function(keep_warm=10, packages=["numpy"], **OPTIONS)(
        lambda size: int(numpy.ones(size).sum()) + salt
    )
    for _ in range(5):
        assert function.remote(1) == salt + 1
    return functools.partial(function.remote, 1)


def median_secs(call: Callable[[], object], repeats: int) -> float:
    return statistics.median(timeit.repeat(call, number=1, repeat=repeats))


def near_call() -> object:
    call, repeats = warm_call(), 100
    counters = {"HTTP requests": "ciro_http_requests_total", "log entries": "ciro_raft_applied_index"}
    before = {row: metric(name) for row, name in counters.items()}
    figures = {"ms for a repeated call": median_secs(call, repeats) * 1000}
    return figures | {f"{row} for each": (metric(name) - before[row]) / repeats for row, name in counters.items()}


def far_call() -> object:
    """Without packages, since the namespace reaches no index."""
    salt = time.time_ns()
    call = ciro.function(keep_warm=10, **OPTIONS)(lambda: salt).remote
    assert [call() for _ in range(5)] == [salt] * 5
    return median_secs(call, 21)


def arrays() -> object:
    with ciro.executor(**OPTIONS) as pool:
        ids = {pool.submit(lambda _: os.getpid(), numpy.random.default_rng().random(40_000)).result() for _ in range(6)}
    return {"processes for six calls with different arrays of 320 kB": len(ids)}


def dask_chain() -> object:
    graph: Any = functools.reduce(lambda value, _: dask.delayed(numpy.add)(value, 1), range(100), numpy.zeros(9))
    with ciro.executor(packages=["dask", "numpy"], **OPTIONS) as pool:
        # The first graph brings the packages to the workers.
        dask.delayed(numpy.add)(1, 1).compute(scheduler=pool)
        begun = time.monotonic()
        assert graph.compute(scheduler=pool, optimize_graph=False)[0] == 100
        return {"ms for 100 dependent Dask tasks": (time.monotonic() - begun) * 1000}


def map_rate() -> object:
    begun = time.monotonic()
    count = sum(1 for _ in ciro.map("noop", [b""] * 10_000).results())
    return {"jobs of map per second": count / (time.monotonic() - begun)}


if __name__ == "__main__":
    with ciro:
        print(json.dumps(globals()[sys.argv[1]]()))
