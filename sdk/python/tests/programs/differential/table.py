"""Runs ordinary functions in a forking pool or on workers, and prints what came of each: table.py pool|workers"""

import collections
import concurrent.futures
import enum
import fractions
import http
import json
import logging
import multiprocessing
import os
import random as generators
import subprocess
import sys
import types
import typing
from os.path import exists, join
from pathlib import Path
from random import random

import config

import ciro

ROWS, rng, DATA = {}, generators.Random(), Path("data")


class Score(typing.NamedTuple):
    loss: float
    step: int


class Level(enum.IntEnum):
    HIGH = 2


class State(str, enum.Enum):
    OK = "ok"


class Right(enum.Flag):
    READ, WRITE = 1, 2


class Point:
    __slots__ = ("__dict__", "x")

    def __init__(self, x):
        self.x, self.label = x, "p"

    def __repr__(self):
        return f"Point({self.x}, {self.label})"


class Tags(list):
    pass


class Mine(Exception):
    pass


def row(calls=1, before=None, **options):
    return lambda function: ROWS.setdefault(function.__name__, (function, calls, before, options))[0]


@row()
def own_classes(_):
    return [Score(0.5, 2), Level.HIGH, State.OK, Right.READ | Right.WRITE, Point(1), Tags("ab"), config.Options()]


@row()
def classes_of_python(_):
    ordered, groups = collections.OrderedDict(b=1, a=2), collections.defaultdict(list, a=[1])
    others = [fractions.Fraction(1, 3), range(2, 9), bytearray(b"a"), types.SimpleNamespace(a=(1,)), {(1, 2): {3}}]
    return [collections.Counter("aab"), ordered, groups, collections.deque([1], 5), *others, float("inf"), 10**30]


@row()
def enum_of_a_library(_):
    return http.HTTPStatus.OK


@row()
def factory_of_the_script(_):
    return collections.defaultdict(Tags)


@row()
def own_error(_):
    raise Mine("text", 3)


@row()
def missing_key(_):
    return {}["k"]


@row()
def missing_file(_):
    open("missing").close()


@row()
def late(_):
    raise TimeoutError("late")


@row()
def failed_program(_):
    subprocess.run(["false"], check=True)


@row()
def bad_text(_):
    b"\xff".decode()


@row()
def end_of_an_iterator(_):
    raise StopIteration


@row(calls=4)
def function_of_the_global_generator(_):
    return random()


@row(calls=4)
def generator_that_each_call_seeds(number):
    rng.seed(number)
    return rng.random()


@row(calls=4)
def own_generator(_):
    return rng.random()


@row()
def unchanged_module(_):
    return config.THRESHOLD, config.FILLED


@row(before=lambda: setattr(config, "THRESHOLD", 0.9))
def changed_variable(_):
    return config.THRESHOLD


@row(before=lambda: config.UNITS.update(km=1000))
def changed_container(_):
    return config.UNITS


@row(before=lambda: setattr(config.Limits, "most", 9))
def changed_class(_):
    return config.Limits.most


@row()
def file_that_stays(_):
    Path("notes.txt").write_text("x")


@row(calls=3, writes=["clean"], files={"data": DATA})
def directory_to_directory(number):
    Path("clean/deep").mkdir(parents=True, exist_ok=True)
    Path(f"clean/deep/{number}.txt").write_text((DATA / "a.txt").read_text().upper())


@row(files={"data": DATA})
def paths_and_programs(_):
    print("█")
    return exists(join("data", "a.txt")), subprocess.check_output(["data/run.sh"], text=True)


def described(function, outcome):
    if isinstance(outcome, BaseException):
        kinds = [kind for kind in type(outcome).__mro__ if not issubclass(kind, ciro.CiroError)]
        fields = {name: repr(getattr(outcome, name, None)) for name in ["errno", "filename", "returncode", "reason"]}
        return [kinds[0].__name__, repr(outcome.args), fields]
    return repr(outcome) if function is not function_of_the_global_generator else hash(outcome)


def files():
    paths = [path for path in Path().rglob("*") if path.is_file() and path.parts[0] != "data"]
    found = {path.as_posix(): path.read_text() for path in paths}
    for path in paths:
        path.unlink()
    return found


def run(name, make_pool, said):
    function, calls, before, options = ROWS[name]
    if before:
        before()
    with make_pool(options) as pool:
        futures = [pool.submit(function, number) for number in range(calls)]
        errors = [str(it.exception()) for it in futures if it.exception()]
        outcomes = [described(function, future.exception() or future.result()) for future in futures]
    is_random = function in (function_of_the_global_generator, own_generator)
    warnings, said[:] = said[:], []
    found = {
        "outcomes": len(set(map(str, outcomes))) if is_random else outcomes,
        "files": files(),
        "warnings": warnings,
    }
    # The texts of a function's own exceptions differ by their tracebacks.
    return found | {"errors": [it for it in errors if "ciro run" in it and "Traceback" not in it]}


def main(where):
    said, handler = [], logging.Handler()
    handler.emit = lambda record: said.append(record.getMessage())
    logging.getLogger("ciro").addHandler(handler)
    DATA.mkdir()
    (DATA / "a.txt").write_text("text")
    (DATA / "run.sh").write_bytes(b"#!/bin/sh\necho ran\n")
    os.chmod(DATA / "run.sh", 0o755)
    client = ciro.Client()

    def make_pool(options):
        if where == "workers":
            return client.executor(**options)
        return concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork"))

    print(json.dumps({name: run(name, make_pool, said) for name in ROWS}))


if __name__ == "__main__":
    main(sys.argv[1])
