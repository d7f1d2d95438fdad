"""`Client.executor` in the place of a process pool, also for joblib and Dask."""

import asyncio
import concurrent.futures
import json
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import numpy
import pytest
from conftest import running, until
from proxy import Proxy

from ciro import Client

PROGRAMS = Path(__file__).with_name("programs")
OTHERS = os.environ.get("CIRO_TEST_POOL_PYTHON")
others = pytest.mark.skipif(not OTHERS, reason="the step pools runs it")


def jobs_of(cli, tag, state="all"):
    return json.loads(cli("--json", "job", "list", "--tag", tag, "--state", state, "--limit", "1000").stdout)["jobs"]


@pytest.mark.long
def test_short_calls_travel_together_and_each_future_gets_its_own_outcome(ciro, cli, tmp_path):
    with ciro.executor(4, tags=[tmp_path.name]) as pool:
        futures = [pool.submit(divmod, 7, number) for number in range(1000)]
        assert list(pool.map(len, [{"a": 1}, {}], chunksize=2)) == [1, 0], "a dict is one argument"
        assert isinstance(pool.submit(print, threading.Lock()).exception(), TypeError), "it cannot be pickled"
    assert isinstance(futures[0].exception(), ZeroDivisionError)
    assert [future.result() for future in futures[1:]] == [divmod(7, number) for number in range(1, 1000)]
    assert len(jobs_of(cli, tmp_path.name)) < 250
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(abs, 1)


def test_a_map_in_chunks_takes_the_results_of_another_map(ciro):
    with ciro.executor(1) as pool:
        assert list(pool.map(str, pool.map(abs, range(0, -9, -1)), chunksize=4, timeout=60)) == list("012345678")
        assert list(pool.map(str, [], chunksize=4)) == []


def test_each_call_gets_the_values_that_its_function_had_at_its_submission(ciro):
    script = {"__name__": "__main__"}
    exec("def read(): return repr(VALUE)", script)
    values, futures = [1, 1.0, True, 0.0, -0.0, [1], [2]], []
    with ciro.executor(packages=[]) as pool:
        for script["VALUE"] in values:
            futures.append(pool.submit(script["read"]))
    assert [future.result() for future in futures] == list(map(repr, values))


def test_a_call_can_be_cancelled_only_while_it_waits_here(ciro, tmp_path):
    def wait():
        while not (tmp_path / "go").exists():
            time.sleep(0.05)

    with ciro.executor(1, packages=[]) as pool:
        first, second, third = pool.submit(wait), pool.submit(wait), pool.submit(wait)
        until(first.running)
        assert (first.cancel(), second.cancel()) == (False, True)
        pool.shutdown(wait=False, cancel_futures=True)
        Path("go").touch()
    assert concurrent.futures.wait([first, second, third], 60).not_done == set()
    assert (first.result(), third.cancelled()) == (None, True)


def test_asyncio_and_callbacks_may_use_the_executor(ciro):
    async def main(pool):
        return await asyncio.gather(*(asyncio.get_running_loop().run_in_executor(pool, pow, 2, n) for n in range(3)))

    answers = []
    with ciro.executor() as pool:
        assert asyncio.run(main(pool)) == [1, 2, 4]
        pool.submit(abs, -1).add_done_callback(lambda it: answers.append(ciro.run("cat", str(it.result())).text))
    assert answers == ["1"]


@pytest.mark.parametrize(("calls", "megabytes"), [(40, 5), pytest.param(1000, 50, marks=pytest.mark.long)])
def test_a_large_argument_of_many_calls_is_uploaded_once_and_packages_go_by_themselves(devnet, calls, megabytes):
    sent, array = [], numpy.random.default_rng().random(megabytes * 125_000)
    with Proxy(devnet.urls()[0], up=lambda data: sent.append(len(data)) or data) as proxy, Client(proxy.url) as ciro:
        with ciro.executor() as pool:
            assert type(pool.submit(numpy.sum, numpy.ones(2)).result()) is numpy.float64
            sent.clear()
            futures = [pool.submit(numpy.take, array, place) for place in range(calls)]
            before, array[0] = list(array[:calls]), -1
            changed = pool.submit(numpy.take, array, 0)
        assert ([future.result() for future in futures], changed.result()) == (before, -1)
    assert 2 * array.nbytes < sum(sent) < 2.5 * array.nbytes, "once, and once more after the change"


@pytest.mark.parametrize("body", ["[it.result() for it in futures]", "pass"])
def test_ctrl_c_leaves_no_job_running(devnet, cli, tmp_path, body):
    Path("main.py").write_text(f"""import time, ciro
with ciro.Client().executor(3, tags=[{tmp_path.name!r}]) as pool:
    futures = [pool.submit(time.sleep, 600) for _ in range(9)]
    {body}
""")
    env = {**os.environ, "CIRO_NODE": devnet.urls()[0]}
    with subprocess.Popen([sys.executable, "main.py"], env=env, stderr=subprocess.DEVNULL) as script:
        until(lambda: jobs_of(cli, tmp_path.name))
        script.send_signal(signal.SIGINT)
    assert {job["state"] for job in jobs_of(cli, tmp_path.name)} == {"cancelled"}


def test_a_program_waits_for_its_calls_at_its_end(python):
    script = "import ciro; ciro.Client().executor().submit(abs, -7).add_done_callback(lambda it: print(it.result()))"
    assert python("-c", script) == "7\n"


def test_a_forked_child_is_refused_and_does_not_wait_for_the_calls_of_its_parent(python):
    script = """import ciro, multiprocessing, sys, time
def child():
    try:
        pool.submit(abs, 1)
    except ciro.CiroError as error:
        print(error.code)
pool = ciro.Client().executor()
pool.submit(time.sleep, 600)
process = multiprocessing.get_context("fork").Process(target=child)
process.start(), process.join(), pool.abort()
"""
    assert python("-W", "ignore", "-c", script) == "forked\n"


def run_other(devnet, *arguments, python=OTHERS):
    return subprocess.Popen([python, *arguments], env={**os.environ, "CIRO_NODE": ",".join(devnet.urls())})


@others
@pytest.mark.parametrize("library", ["grid_search", "dask_graph"])
def test_a_library_gets_its_local_result_although_a_worker_is_killed(devnet, cli, library):
    with run_other(devnet, PROGRAMS / "pools.py", library) as script:
        devnet.kill_and_start(until(lambda: jobs_of(cli, library, "running"))[0]["worker_id"])
    assert script.returncode == 0


@others
def test_the_suite_of_joblib_passes(devnet):
    assert run_other(devnet, PROGRAMS / "pools.py", "tests_of_joblib").wait() == 0


@others
def test_the_suite_of_cpython_passes(tmp_path):
    """Only Debian's Python comes with its tests, so it is the client and runs the functions."""
    python = os.environ["CIRO_TEST_DEBIAN_PYTHON"]
    with running(tmp_path / "devnet", 3, PATH=f"/usr/bin:{os.environ['PATH']}") as devnet:
        assert run_other(devnet, PROGRAMS / "pools.py", "tests_of_cpython", python=python).wait() == 0
