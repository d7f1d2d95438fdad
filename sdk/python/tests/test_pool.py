"""`Client.pool` in the place of a `multiprocessing.Pool`."""

import itertools
import multiprocessing.pool
import os
import random
import subprocess
import threading
import time
from pathlib import Path

import pytest
from conftest import until
from test_executor import jobs_of

from ciro import CiroError


def outcome_of(step):
    try:
        return step()
    except ZeroDivisionError:
        return "raised"


def all_methods(pool, numbers):
    def third(number):
        return 3 / number

    def items():
        yield from numbers
        raise ZeroDivisionError

    pairs, called = [(7, it) for it in numbers], []
    steps = [
        lambda: pool.map(third, iter(numbers), chunksize=2),
        lambda: pool.starmap(divmod, pairs),
        lambda: list(pool.imap(third, numbers, 2)),
        lambda: sorted(pool.imap_unordered(third, numbers)),
        lambda: list(pool.imap(abs, items())),
        lambda: pool.apply(int, ["11"], {"base": 2}),
        lambda: pool.apply_async(third, [len(numbers)], callback=called.append).get(),
        lambda: pool.map_async(third, numbers, None, called.append, lambda _: called.append("error")).get(),
        lambda: pool.starmap_async(divmod, pairs).get(),
    ]
    return [*map(outcome_of, steps), called]


@pytest.mark.long
def test_each_method_gives_what_a_pool_of_python_gives(ciro, caplog):
    print("seed", seed := random.getrandbits(32))
    drawn = random.Random(seed).choices(range(1, 9), k=20)
    with ciro.pool(3, packages=[]) as ours, multiprocessing.pool.ThreadPool(3) as theirs:
        assert ours._processes == theirs._processes, "programs read this private name"
        for numbers in [[], drawn, [*drawn[:5], 0, 0]]:
            assert all_methods(ours, numbers) == all_methods(theirs, numbers)
    assert caplog.messages == []


INITIALIZED = """
import ciro, os
starts = 0
def start(text):
    global greeting, starts
    greeting, starts = text, starts + 1
def greet(name): return f"{greeting} {name} {starts}"
def count(_):
    global starts
    return (starts := starts + 1)
with ciro.Client().pool(2, start, ["hello"]) as pool:
    print(*{*pool.map(greet, "a" * 30), *pool.imap(greet, "aa"), pool.apply(greet, "a")}, starts)
with ciro.Client().pool(maxtasksperchild=1) as pool:
    print(*pool.map(count, "abc"))
"""


@pytest.mark.long
def test_an_initializer_runs_once_in_each_process(python):
    Path("main.py").write_text(INITIALIZED)
    assert python("main.py", stderr=subprocess.STDOUT) == "hello a 1 0\n1 1 1\n"


def test_join_waits_for_all_calls_and_warns_of_a_failure_that_nobody_has_read(ciro, caplog):
    pool, results = ciro.pool(), []
    pool.apply_async(divmod, (1, 0))
    pool.apply_async(divmod, (1, 0), error_callback=results.append)
    slow = pool.imap(abs, (time.sleep(0.2) or it for it in [-1, -2]))
    with pytest.raises(ValueError, match="still running"):
        pool.join()
    pool.close()
    with pytest.raises(ValueError, match="not running"):
        pool.map(abs, [1])
    pool.join()
    assert [slow.next(0), slow.next(0), len(results)] == [1, 2, 1]
    assert [it.startswith("1 call has failed") for it in caplog.messages] == [True]


def test_the_end_of_a_pool_cancels_its_jobs_and_no_result_waits_for_ever(ciro, cli, tmp_path, caplog):
    with ciro.pool(1, tags=[tmp_path.name]) as pool:
        results = [pool.apply_async(time.sleep, [600], error_callback=pytest.fail) for _ in range(2)]
        until(lambda: jobs_of(cli, tmp_path.name))
    for result in results:
        with pytest.raises(CiroError, match="pool_ended"):
            result.get()
    assert [job["state"] for job in jobs_of(cli, tmp_path.name)] == ["cancelled"]
    assert "close() and join()" in caplog.text


def test_an_endless_iterable_is_read_only_some_way_ahead_and_a_callback_may_terminate(ciro, caplog):
    numbers, ended = itertools.count(), threading.Event()
    with ciro.pool(1) as pool:
        assert next(pool.imap(abs, numbers)) == 0
    assert next(numbers) < 3000
    with ciro.pool(2) as pool:
        pool.apply_async(time.sleep, [600])
        pool.apply_async(os.getpid, callback=lambda _: (pool.terminate(), ended.set()))
        pool.close()
        pool.join()
    assert ended.is_set() and caplog.messages == []


def test_the_end_of_the_program_terminates_a_pool(python):
    text = "import ciro, time; ciro.Client().pool().map_async(time.sleep, [600])"
    assert "the pool has ended before" in python("-c", text, stderr=subprocess.STDOUT)
