"""Another process runs only the failed calls of a map with a key, and the map's key then gives all results."""

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import ROOT, running, until
from test_pools_cases import LAST_RELEASE

from ciro import ApiError, CiroError, JobFailed

SCRIPT = """
import ciro
from pathlib import Path
@ciro.Client().function(shared={{"in": Path("in")}})
def read(path):
    with open({ran!r}, "a") as ran:
        print(path.name, file=ran)
    return int(path.read_text())
files = sorted(Path("in").iterdir())
try:
    print({code})
except ciro.CiroError as error:
    print(error)
"""


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("repeats"), 1, "--workers", 2) as devnet:
        yield devnet


@pytest.fixture
def key(tmp_path):
    return str(tmp_path)


@pytest.fixture
def script(python, key):
    """Runs the code in a new process. Of its five files, b and e are damaged."""
    Path("in").mkdir()
    for name, text in zip("abcde", "1x34x", strict=True):
        Path("in", name).write_text(text)

    def run(code):
        Path("main.py").write_text(SCRIPT.format(ran=f"{key}/ran", code=code.replace("KEY", f"key={key!r}, batch=2")))
        return python("main.py").strip()

    return run


def ran():
    """The calls since the last question."""
    names = sorted(Path("ran").read_text().split())
    Path("ran").write_text("")
    return "".join(names)


@pytest.mark.long
def test_a_new_process_runs_only_the_failed_calls_after_a_file_was_repaired(ciro, script, key):
    assert script("len(read.map(files, KEY).table())") == "5" and ran() == "abcde"
    Path("in/b").write_text("2")

    conflict = script("read.map(files, KEY)")
    assert "differs in the file in/b. " in conflict and f"repeat_failed(items, key={key!r})" in conflict
    assert "invalid literal" in script("read.repeat_failed(files, KEY)") and ran() == "be"
    *values, error = ciro.calls(key).results(return_exceptions=True)
    assert values == [1, 2, 3, 4] and isinstance(error, ValueError)

    Path("in/e").write_text("5")
    assert script("read.with_options(timeout_secs=99).repeat_failed(files, KEY)") == "[1, 2, 3, 4, 5]" and ran() == "e"
    assert script("read.repeat_failed(files, KEY)") == "[1, 2, 3, 4, 5]" and ran() == ""
    assert [row["result"] for row in ciro.calls(key).table()] == [1, 2, 3, 4, 5]


def test_the_map_and_the_repeat_of_the_last_release_are_used(ciro, script, key, monkeypatch):
    archived = subprocess.run(["git", "-C", ROOT, "archive", LAST_RELEASE, "sdk/python/src"], capture_output=True)
    if archived.returncode:
        pytest.skip("this checkout lacks the last release")
    subprocess.run(["tar", "-x"], input=archived.stdout, check=True)
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", "sdk/python/src")
        script("(it := read.map(files, KEY)), Path('in/b').write_text('2'), it.repeat_failed()")
    assert ran() == "abbcdee" and list(ciro.calls(key).results(return_exceptions=True))[:4] == [1, 2, 3, 4]

    Path("in/e").write_text("5")
    assert script("read.repeat_failed(files, KEY)") == "[1, 2, 3, 4, 5]" and ran() == "e"
    assert list(ciro.calls(key)) == [1, 2, 3, 4, 5]


def test_other_arguments_and_an_unknown_key_are_refused_before_anything_runs(ciro, key, cli, tmp_path):
    invert = ciro.function(lambda number: 1 / number, tags=[tmp_path.name])
    invert.map([1, 0, 2], key=key).jobs.wait()

    for items in ([1, 0], [1, 0, 2, 4], [2, 0, 1], [1, 5, 2], [0], []):
        with pytest.raises(CiroError, match="other_arguments"):
            invert.repeat_failed(items, key=key)
    with pytest.raises(CiroError, match="unknown_key"):
        invert.repeat_failed([1, 0, 2], key="mistyped")
    assert cli("--json", "job", "list", "--state", "all", "--tag", tmp_path.name).stdout.count('"submitted_at"') == 3


def test_a_conflict_says_what_differs(ciro, key):
    options = {"shared": {"table": b"1"}, "files": {"note": b"1"}, "max_price": 900, "tags": ["b", "a"]}
    ciro.function(abs, **options).map([1], key=key)

    for function, items, changed, difference in [
        (round, [1], {}, "the function. "),
        (abs, [2], {}, "the arguments,"),
        (abs, [1], {"shared": {"table": b"2"}, "files": {}}, "the files note, table. "),
        (abs, [1], {"timeout_secs": 9}, "the option timeout_secs. "),
        (abs, [1], {"retry": {"max_attempts": 1}}, "its options. "),
    ]:
        with pytest.raises(ApiError, match="idempotency_conflict") as raised:
            ciro.function(function, **{**options, **changed}).map(items, key=key)
        assert f"differs in {difference}" in raised.value.hint


def test_the_key_gives_all_results_although_cancelled_jobs_do_not_tell_their_number_of_calls(ciro, key):
    blocker = ciro.submit("nobody")
    calls = ciro.function(abs, after=blocker).map(range(-8, 0), key=key, batch=3)
    calls.cancel()
    assert all(isinstance(it, JobFailed) for it in calls.results(return_exceptions=True))

    assert ciro.function(abs).repeat_failed(range(-8, 0), key=key, batch=3) == [8, 7, 6, 5, 4, 3, 2, 1]
    assert list(ciro.calls(key)) == [8, 7, 6, 5, 4, 3, 2, 1]


def test_a_repeat_is_used_although_a_job_was_retried_after_it(ciro, key, tmp_path):
    def work(number):
        if not (tmp_path / "repaired").exists():
            __import__("os")._exit(1) if number == 0 else sys.exit("damaged")
        return number

    calls = ciro.function(work, retry={"max_attempts": 1}).map([0, 1], key=key)
    calls.jobs.wait()
    Path("repaired").touch()
    assert calls.repeat_failed() == [0, 1]
    calls.jobs[0].retry()

    assert list(ciro.calls(key)) == [0, 1]


def test_a_repeat_whose_positions_are_lost_is_not_used_and_is_named(ciro, key, caplog, monkeypatch):
    async def lost(*_):
        return []

    blocker = ciro.submit("nobody")
    calls = ciro.function(lambda number: 1 / number, after=blocker).map([1, 0], key=key)
    calls.cancel()
    ciro.function(lambda number: number).repeat_failed([1, 0], key=key)
    monkeypatch.setattr("ciro._functions.repeats._download_positions", lost)
    monkeypatch.setattr("ciro._functions.calls.has_failed", lambda it: getattr(it, "job_id", "") == calls.jobs[1].id)

    assert all(isinstance(it, JobFailed) for it in ciro.calls(key).results(return_exceptions=True))
    assert "an earlier repeat is not used" in caplog.text


def test_reading_never_undoes_a_repair_and_a_table_writes_no_files(ciro, key, tmp_path, caplog):
    def write(name):
        Path("out").mkdir(exist_ok=True)
        Path("out", name).write_text("partial")
        if name == "b" and not (tmp_path / "repaired").exists():
            raise OSError("disk full")
        Path("out", name).write_text("good")

    def start():
        return ciro.function(write, writes=["out"]).map(["a", "b", "c"], key=key, batch=2)

    def files():
        return {it.name: it.read_text() for it in Path("out").iterdir()}

    calls, good = start(), dict.fromkeys("abc", "good")
    assert len(calls.table()) == 3 and not Path("out").exists()
    Path("repaired").touch()
    calls.repeat_failed()
    for read in (calls.table, lambda: list(start().results(return_exceptions=True)), start().repeat_failed):
        read()
        assert files() == good
    assert "out/b is not replaced" in caplog.text

    shutil.rmtree("out")
    start().repeat_failed()
    assert files() == good


def test_each_of_two_repeats_repairs_its_files_also_in_an_empty_directory(ciro, key):
    def able_to(most):
        def write(number):
            Path(f"out/{number}").write_text("partial")
            if number > most:
                raise ValueError(number)
            Path(f"out/{number}").write_text("good")

        return ciro.function(write, writes=["out"])

    list(able_to(0).map(range(3), key=key, batch=3).results(return_exceptions=True))
    for most in [1, 2]:
        able_to(most).repeat_failed(range(3), key=key, batch=3, return_exceptions=True)
    shutil.rmtree("out")
    for _ in range(2):
        able_to(2).repeat_failed(range(3), key=key, batch=3)
        assert [it.read_text() for it in Path("out").iterdir()] == ["good"] * 3


def test_a_result_that_is_too_large_for_this_client_is_not_paid_again(ciro, key, tmp_path):
    def make(size):
        with open(tmp_path / "ran", "a") as ran:
            print(size, file=ran)
        return bytes(200_000 // size)

    calls = ciro.function(make, max_result_bytes=100_000).map([1, 0], key=key)
    large, failed = calls.repeat_failed(return_exceptions=True)

    assert large.code == "result_too_large" and isinstance(failed, ZeroDivisionError) and ran() == "001"
    assert next(ciro.calls(key).results()) == bytes(200_000)


@pytest.mark.parametrize("by_key", [False, True])
def test_cancelling_a_map_stops_its_running_repeat(ciro, key, tmp_path, by_key):
    def work(number):
        if not (tmp_path / "repaired").exists():
            raise OSError("disk full")
        (tmp_path / "begun").touch()
        __import__("time").sleep(100)

    calls = ciro.function(work).map([0], key=key)
    calls.jobs.wait()
    Path("repaired").touch()
    with ThreadPoolExecutor() as thread:
        repeat = thread.submit(calls.repeat_failed, return_exceptions=True)
        until(Path("begun").exists)
        (ciro.jobs(key) if by_key else calls).cancel()
        assert [it.state for it in repeat.result(60)] == ["cancelled"]


def test_items_whose_class_was_edited_are_refused_with_a_way_on(ciro, key):
    def item(divisor):
        return type("Item", (), {"value": lambda _: 1 / divisor})()

    function = ciro.function(lambda it: it.value())
    function.map([item(0)], key=key).jobs.wait()
    with pytest.raises(CiroError, match=r"edited a method.* map only those"):
        function.repeat_failed([item(1)], key=key)
