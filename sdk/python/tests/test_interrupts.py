"""After Ctrl-C, one message says that the jobs continue. Its code fetches or cancels them in another process."""

import asyncio
import concurrent.futures
import os
import re
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from conftest import running, until
from proxy import Proxy

from ciro import AsyncClient, Client


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("interrupts"), 1, "--workers", 2) as devnet:
        yield devnet


@pytest.fixture
def held(tmp_path):
    """A function whose calls, except that for 0, wait for the file `go`."""

    def held(number):
        while number and not (tmp_path / "go").exists():
            __import__("time").sleep(0.05)
        return number

    yield held
    (tmp_path / "go").touch()


@pytest.fixture
def follow(devnet, caplog):
    """Runs a line of the only message with a new client."""

    def follow(what):
        (message,) = [it for it in caplog.messages if "continue" in it]
        with Client(devnet.urls()) as client:
            return eval(re.search(f"{what}: +(.*)", message)[1], {"client": client})

    return follow


def interrupt(wait, is_ready=lambda: True):
    """Presses Ctrl-C once this thread is blocked in `wait`."""
    main = threading.get_ident()

    def is_blocked():
        frame, names = sys._current_frames()[main], []
        while frame:
            names.append(frame.f_code.co_name)
            frame = frame.f_back
        return names[0] == "wait" and "begin_to_wait" in names

    def begin_to_wait():
        wait()

    def press():
        until(lambda: is_ready() and is_blocked())
        signal.pthread_kill(main, signal.SIGINT)

    threading.Thread(target=press, daemon=True).start()
    with pytest.raises(KeyboardInterrupt) as raised:
        begin_to_wait()
    return raised.value


def in_the_body(calls):
    for _ in calls:
        raise KeyboardInterrupt


WAYS = {
    "iteration": list,
    "as_completed": lambda calls: list(calls.as_completed()),
    "table": lambda calls: calls.table(),
    "repeat_failed": lambda calls: calls.repeat_failed(),
    "all jobs": lambda calls: calls.jobs.wait(),
    "one job": lambda calls: calls.jobs[1].result(),
}


@pytest.mark.parametrize("way", WAYS)
def test_the_message_of_a_map_fetches_its_results(ciro, held, follow, way):
    calls = ciro.function(held).map(range(3))
    error = interrupt(lambda: WAYS[way](calls))
    assert (error.key, error.accepted) == (calls.key, [job.id for job in calls.jobs])
    Path("go").touch()
    assert follow("fetch") == [0, 1, 2]


def test_ctrl_c_in_the_body_of_a_loop_names_the_jobs_and_a_whole_loop_says_nothing(ciro, held, follow, caplog):
    assert list(zip([0], ciro.function(held).map([0]), strict=False)) == [(0, 0)] and not caplog.messages
    calls = ciro.function(held).map(range(3))
    with pytest.raises(KeyboardInterrupt):
        in_the_body(calls)
    follow("cancel")
    assert [job.wait() for job in calls.jobs] == ["completed", "cancelled", "cancelled"]


def test_the_message_of_one_call_has_the_options_that_its_result_needs(ciro, held, follow):
    call = ciro.function(held, trusted=True, pickle_results=True).submit(5)
    interrupt(call.result)
    Path("go").touch()
    assert follow("fetch") == [5]


def test_an_interrupted_fetch_says_how_to_cancel(ciro, held, follow):
    calls = ciro.function(held).map([1, 2])
    interrupt(lambda: ciro.calls(calls.key))
    follow("cancel")
    assert [job.wait() for job in calls.jobs] == ["cancelled"] * 2


def test_an_interrupted_repeat_is_fetched_with_the_key_of_its_map(ciro, held, follow, tmp_path):
    def work(number):
        if number and not (tmp_path / "repaired").exists():
            raise ValueError
        (tmp_path / f"began {number}").touch()
        return held(number)

    calls = ciro.function(work).map(range(2))
    calls.jobs.wait()
    Path("repaired").touch()
    interrupt(calls.repeat_failed, Path("began 1").exists)
    Path("go").touch()
    assert follow("fetch") == [0, 1]


@pytest.mark.parametrize("way", ["wait", "results", "as_completed"])
def test_the_message_of_a_plain_map_fetches_its_results(ciro, follow, tmp_path, way):
    jobs = ciro.map("sh", [f"until [ -e {tmp_path}/go ]; do sleep 0.05; done; echo {it}" for it in "ab"])
    interrupt(lambda: list(getattr(jobs, way)()))
    Path("go").touch()
    assert [result.size for result in follow("fetch")] == [2, 2]


@pytest.mark.parametrize("wait", [lambda job: job.wait(), lambda job: list(job.logs(follow=True))])
def test_the_message_of_a_plain_job_cancels_it(ciro, follow, wait):
    job = ciro.submit("nobody")
    interrupt(lambda: wait(job))
    follow("cancel")
    assert job.wait() == "cancelled"


def test_ctrl_c_during_the_submission_of_calls_names_those_that_exist(devnet, ciro, held, caplog):
    def press(data):
        if b"POST /jobs/batch" in data:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        return data

    with Proxy(devnet.urls()[0], up=press) as proxy, Client(proxy.url) as client:
        with pytest.raises(KeyboardInterrupt) as raised:
            client.function(held).map([0, 0])
    (message,), key = caplog.messages, raised.value.key
    assert f"with_options(key={key!r})" in message and f"client.jobs({key!r}).cancel()" in message
    assert [job.id for job in ciro.function(held).with_options(key=key).map([0, 0]).jobs] == raised.value.accepted


@pytest.mark.parametrize("way", ["iteration", "table", "a task for each job"])
def test_a_cancelled_task_tells_once(devnet, held, follow, way):
    async def main():
        async with AsyncClient(devnet.urls()) as client:
            calls = await client.function(held).map([1, 2])
            ways = {
                "iteration": lambda: anext(aiter(calls)),
                "table": calls.table,
                "a task for each job": lambda: asyncio.gather(*(job.result() for job in calls.jobs)),
            }
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(ways[way](), 0.2)

    asyncio.run(main())
    Path("go").touch()
    assert follow("fetch") == [1, 2]


@pytest.mark.parametrize("wait", [lambda futures: futures[0].result(), concurrent.futures.wait])
def test_an_executor_without_with_names_its_jobs(ciro, held, follow, cli, tmp_path, wait):
    pool = ciro.executor(packages=[], tags=[tmp_path.name])
    futures = [pool.submit(held, number) for number in (1, 2)]
    until(lambda: cli("--json", "job", "list", "--tag", tmp_path.name).stdout.count('"submitted_at"') == 2)
    interrupt(lambda: wait(futures))
    Path("go").touch()
    assert sorted(follow("fetch")) == [[1], [2]] and [future.result() for future in futures] == [1, 2]


def test_an_executor_in_with_does_not_say_that_its_cancelled_jobs_continue(ciro, held, caplog):
    def wait():
        with ciro.executor(1, packages=[]) as pool:
            pool.submit(held, 1).result()

    interrupt(wait)
    assert "continue" not in caplog.text


@pytest.mark.long
def test_a_notebook_that_is_interrupted_and_restarted_gets_all_results_and_runs_no_call_twice(python, monkeypatch):
    install = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "--python", sys.executable]
    subprocess.run([*install, "--target", "jupyter", "ipykernel==7.4.0"], check=True)
    monkeypatch.setenv("PYTHONPATH", f"{os.environ.get('PYTHONPATH', '')}:{Path('jupyter').absolute()}")
    for name in ("IPYTHONDIR", "JUPYTER_DATA_DIR"):
        monkeypatch.setenv(name, str(Path(name).absolute()))

    shown = python(Path(__file__).with_name("programs") / "notebook.py")

    assert shown.count("4 jobs were submitted, and the unfinished ones continue") == 1, shown
    assert shown.endswith("KeyboardInterrupt\n[0, 1, 4, 9]\n")
    assert sorted(Path("ran").read_text().split()) == ["0", "1", "2", "3"]
