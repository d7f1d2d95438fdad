"""Times first and repeated calls of functions, in turns with Ray: `warm.py [IMAGE]`.

It needs NumPy, Dask and Ray, and a network whose workers have `--noop`. With IMAGE, the calls also run in containers.
Run it in a network namespace with only loopback, and with RAY_USAGE_STATS_ENABLED=0.
"""

import contextlib
import functools
import itertools
import statistics
import subprocess
import sys
import tempfile
import time
import timeit
from collections.abc import Callable
from pathlib import Path
from typing import Any

import dask
import numpy
import ray
from ciro import Client

TURNS = 5
REPEATS = 30
CALLS = 5000
TASKS = 100
MODEL = "model.npy"
SCRIPTS = {"NumPy": "import numpy; numpy.ones(9).sum()", "model": f"import numpy; numpy.load('{MODEL}')[1].sum()"}

Measures = dict[str, Callable[[], float]]
ciro, salts = Client(), itertools.count(time.time_ns())
# Ray cannot send a function with `functools.cache`.
loaded: list[Any] = []


def model() -> Any:
    if not loaded:
        loaded.append(numpy.load(MODEL))
    return loaded[0]


def new_function(kind: str) -> Callable[[int], float]:
    """No process has run it yet."""
    salt = next(salts)
    if kind == "model":
        return lambda row: float(model()[row].sum()) + salt
    return lambda size: float(numpy.ones(size).sum()) + salt


def increment(value: Any) -> Any:
    return value + 1


def once(call: Callable[[], object]) -> float:
    return timeit.timeit(call, number=1)


def repeated(call: Callable[[], object]) -> float:
    return statistics.median(timeit.repeat(call, number=1, repeat=REPEATS + 1)[1:])


def of_calls(kind: str, place: str, options: dict[str, Any]) -> Measures:
    options = {"packages": ["numpy"], "shared": {MODEL: Path(MODEL)} if kind == "model" else {}, **options}

    def call(function: Callable[[int], float], keep_warm: int) -> Callable[[], object]:
        return functools.partial(ciro.function(keep_warm=keep_warm, **options)(function).remote, 1)

    return {
        f"{kind}, {place}: first call": lambda: once(call(new_function(kind), 5)),
        f"{kind}, {place}: first call without keep_warm": lambda: once(call(new_function(kind), 0)),
        f"{kind}, {place}: repeated call": functools.partial(repeated, call(new_function(kind), 60)),
    }


def of_others(kind: str) -> Measures:
    def call() -> Callable[[], object]:
        remote = ray.remote(new_function(kind))
        return lambda: ray.get(remote.remote(1))

    return {
        f"{kind}: the script directly": lambda: once(lambda: subprocess.check_call([sys.executable, "-c", SCRIPTS[kind]])),
        f"{kind}, Ray: first call": lambda: once(call()),
        f"{kind}, Ray: repeated call": functools.partial(repeated, call()),
    }


def many_calls(options: dict[str, Any]) -> None:
    with ciro.executor(**options) as pool:
        futures = [pool.submit(increment, value) for value in range(CALLS)]
        assert [future.result() for future in futures] == list(range(1, CALLS + 1))


def many_tasks() -> None:
    remote = ray.remote(increment)
    assert ray.get([remote.remote(value) for value in range(CALLS)]) == list(range(1, CALLS + 1))


def chain(options: dict[str, Any]) -> None:
    graph = functools.reduce(lambda value, _: dask.delayed(increment)(value), range(TASKS), numpy.zeros(9))
    with ciro.executor(packages=["dask", "numpy"], **options) as pool:
        assert graph.compute(scheduler=pool, optimize_graph=False)[0] == TASKS


def in_turns(measures: Measures, turns: int) -> None:
    """The first turn brings the files to the workers, and does not count."""
    seconds = [[measure() for measure in measures.values()] for _ in range(turns + 1)][1:]
    for name, values in zip(measures, zip(*seconds, strict=True), strict=True):
        print(f"{statistics.median(values) * 1000:9.1f} ms  {name}", flush=True)


def main(image: str | None) -> None:
    numpy.save(MODEL, numpy.random.default_rng(1).random((12_500, 1000)))
    ray.init(include_dashboard=False, _node_ip_address="127.0.0.1", logging_level="error")
    places = {"command": {"type": f"python3_{sys.version_info.minor}"}, **({"container": {"image": image}} if image else {})}
    single: Measures = {"a lone no-op job": lambda: repeated(lambda: ciro.run("noop", b""))}
    many: Measures = {f"Ray: {CALLS} tasks": lambda: once(many_tasks)}
    for kind in SCRIPTS:
        single |= of_others(kind)
        for place, options in places.items():
            single |= of_calls(kind, place, options)
    for place, options in places.items():
        many[f"{place}: {CALLS} calls"] = functools.partial(once, functools.partial(many_calls, options))
    in_turns(single, TURNS)
    in_turns(many, TURNS // 2)
    place, options = places.popitem()
    chains = {f"{place}: {TASKS} dependent tasks, keep_warm={secs}": {"keep_warm": secs, **options} for secs in (60, 0)}
    in_turns({name: functools.partial(once, functools.partial(chain, it)) for name, it in chains.items()}, 1)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        main(sys.argv[1] if len(sys.argv) > 1 else None)
