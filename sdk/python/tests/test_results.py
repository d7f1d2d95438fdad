"""Finished work comes back: tables and other values, the neighbours of a crash, and maps without their function."""

import dataclasses
import datetime
import decimal
import enum
import io
import json
import os
import pickle
import signal
import subprocess
import sys
import time
import uuid
import zoneinfo
from pathlib import Path

import numpy
import pandas
import pytest
from conftest import ROOT

from ciro import ApiError, CiroError, JobFailed, RemoteError, VerificationError

RELEASE_0_3 = "7936964166dcf9fdbc1a4de26c91ca185f7ada1d"


class Colour(enum.Enum):
    RED = 1


@dataclasses.dataclass(frozen=True)
class Score:
    colour: Colour
    value: float


@pytest.mark.long
def test_tables_dates_sets_and_dataclasses_come_back(function):
    echo = function(packages=["pandas"])(lambda value: value)
    noon = datetime.datetime(2026, 7, 1, 12, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))
    times = [noon, noon.date(), noon.time(), noon - noon, pandas.Timestamp(noon), numpy.datetime64("2026")]
    values = [*times, {1, b"a"}, frozenset("ab"), decimal.Decimal("0.10"), uuid.uuid4(), 1j, Score(Colour.RED, 0.5)]
    assert repr(echo.remote(values)[:6]) == repr(times) and echo.remote(values) == values
    columns = {
        "text": ["a", None],
        "count": pandas.array([1, None], "Int64"),
        "kind": pandas.Categorical(["x", "y"], ordered=True),
        "when": pandas.to_datetime([noon, None]),
        "naive": pandas.to_datetime(["2026-01-01", None]),
        "vector": [[1.0], [2.0, 3.0]],
        7: numpy.array([0.5, numpy.nan], "f4"),
    }
    table = pandas.DataFrame(columns)
    tables = [table, table.set_index(["kind", "naive"]), table[:0], table[[7, 7]], table.describe(), pandas.DataFrame()]
    for sent, received in zip(tables, echo.remote(tables), strict=True):
        pandas.testing.assert_frame_equal(received, sent, check_index_type="equiv", check_column_type="equiv")
    pandas.testing.assert_series_equal(echo.remote(table["count"]), table["count"])
    assert repr(echo.remote(table[["when", "count"]].to_dict("records"))[1]) == "{'when': NaT, 'count': None}"


def test_a_directory_and_a_generator_come_back(function):
    @function()
    def export():
        Path("model/empty").mkdir(parents=True)
        Path("model/run").write_text("weights")
        Path("model/run").chmod(0o755)
        yield Path("model")

    (model,) = export.remote()
    assert model.name == "model" and (model / "run").read_text() == "weights" and (model / "empty").is_dir()
    assert os.access(model / "run", os.X_OK)


def test_a_malicious_table_directory_or_class_is_an_error(ciro, tmp_path):
    @ciro.function()
    def answer(value, content):
        Path("outputs/.ciro-results").write_text(json.dumps([{"value": {"$": value}}]))
        Path("outputs/.ciro-bytes").write_bytes(content)
        os._exit(0 if Score else 1)

    empty_rows = io.BytesIO()
    numpy.lib.format.write_array_header_1_0(empty_rows, {"descr": "|V0", "fortran_order": False, "shape": (10**12,)})
    index = {"$": ["index", [None], [["list", [1, 2], "object"]]]}
    forged = [
        (["object", "subprocess", "Popen", {"args": "touch executed"}], b""),
        (["object", "this", "s", {}], b""),
        (["object", __name__, "Score", {"__class__": 1}], b""),
        (["directory", "a", [[str(tmp_path / "written"), 1, False]]], b"1"),
        (["directory", "a", [["../../" + str(tmp_path / "written"), 1, False]]], b"1"),
        (["index", [None], [["plain", {"$": ["array", empty_rows.tell()]}]]], empty_rows.getvalue()),
        (["frame", index, index, [["list", [], "object"]] * 2], b""),
    ]
    calls = answer.map({"value": value, "content": content} for value, content in forged)
    assert [type(error) for error in calls.results(return_exceptions=True)] == [VerificationError] * len(forged)
    assert not list(tmp_path.glob("executed")) + list(tmp_path.glob("written")) and "this" not in sys.modules


def test_a_crash_costs_only_its_own_call(function):
    @function(retry={"max_attempts": 1})
    def decode(number):
        return os.kill(os.getpid(), signal.SIGSEGV) if number in (517, -1) else bytes([number % 256])

    results = list(decode.map(range(1000), batch=250).results(return_exceptions=True))
    error = results.pop(517)
    assert results == [bytes([number % 256]) for number in range(1000) if number != 517]
    assert error.code == "crash" and "number=517" in str(error) and "signal 11" in str(error)
    with pytest.raises(JobFailed, match="139"):
        list(decode.map([-1] * 9, batch=9))


@pytest.mark.long
def test_a_timeout_keeps_the_finished_calls_unless_results_are_compared(ciro):
    nap = ciro.function(timeout_secs=8, retry={"max_attempts": 1})(lambda seconds: time.sleep(seconds) or seconds)
    compared = nap.with_options(redundancy=2).map([0, 600], batch=2)
    compared.jobs.wait()
    first, *late = nap.map([0, 600, 0], batch=3).results(return_exceptions=True)
    assert first == 0 and all(error.code == "timeout" and "batch" in str(error) for error in late)
    assert [type(error) for error in compared.results(return_exceptions=True)] == [JobFailed] * 2


@pytest.mark.parametrize("error", [RuntimeError, SystemExit])
def test_the_outputs_at_an_exception_are_saved_and_do_not_spoil_a_value(function, error):
    @function(save_every="10m", max_result_bytes=1 << 20)
    def train():
        if Path("outputs/step").exists():
            Path("outputs/model").write_bytes(bytes(3 << 20))
            return sorted(os.listdir("outputs"))
        Path("outputs/step").write_text("6")
        raise error("out of memory")

    call = train.submit()
    with pytest.raises(RemoteError, match="out of memory"):
        call.result()
    assert [path.read_text() for path in call.job.saved("saved").iterdir()] == ["6"]
    assert train.with_options(resume_from=call.job).remote() == ["model", "step"]


SCRIPT = """
import ciro
def helper(x): return 12 // x
@ciro.Client().function()
def divide(x):
    return helper(x)
calls = divide.map([1, 2, 3, 4, 0], key=KEY, batch=2)
print(calls.jobs[0].id, *calls.results(return_exceptions=True))
"""


@pytest.mark.long
def test_a_map_is_found_after_an_edit_around_its_function_and_without_it(ciro, python):
    script = SCRIPT.replace("KEY", repr(key := uuid.uuid4().hex))
    Path("night.py").write_text(script)
    first = python("night.py")
    Path("night.py").write_text("import json\n" + script.replace("@ciro", "\n# Divides.\n@ciro"))
    second = python("night.py")
    assert first.split()[:5] == second.split()[:5]
    assert '"night.py", line 9, in divide\n    return helper(x)' in second and "line 4, in helper" in second
    for before, after in [("12 //", "13 //"), ("helper(x)\ncalls", "helper(-x)\ncalls"), ("[1, 2,", "[2, 2,")]:
        Path("night.py").write_text(script.replace(before, after))
        with pytest.raises(subprocess.CalledProcessError) as raised:
            python("night.py", stderr=subprocess.PIPE)
        assert f"calls({key!r})" in raised.value.stderr and "continues" not in raised.value.stderr
    *values, error = (calls := ciro.calls(key)).results(return_exceptions=True)
    assert (values, len(calls)) == ([12, 6, 4, 3], 5) and isinstance(error, ZeroDivisionError)
    assert list(ciro.calls(calls.jobs[1])) == [4, 3]
    with pytest.raises(CiroError, match="unknown_key"):
        ciro.calls("never used")


def test_a_map_of_version_0_3_is_fetched(ciro, python, monkeypatch):
    old = subprocess.run(["git", "-C", ROOT, "archive", RELEASE_0_3, "sdk/python/src"], capture_output=True)
    if old.returncode:
        pytest.skip("this checkout lacks the release")
    subprocess.run(["tar", "-x"], input=old.stdout, check=True)
    monkeypatch.setenv("PYTHONPATH", "sdk/python/src")
    python(
        "-c",
        "import ciro; assert not hasattr(ciro, 'Url'); ciro.Client().function()(abs).map(range(-130, 0), key='old')",
    )
    assert list(ciro.calls("old")) == list(range(130, 0, -1))


def test_a_result_can_be_pickled(ciro):
    assert pickle.loads(pickle.dumps(ciro.run("cat", b"a" * 300_000))).content == b"a" * 300_000


def test_each_mistake_names_its_fix(ciro, caplog):
    for options, fix in [
        ({"gpu": 1}, "resources="),
        ({"timeout": 1}, "timeout_secs"),
        ({"resources": {"memory": 1}}, "ram_mb"),
    ]:
        with pytest.raises(TypeError, match=fix):
            ciro.function(**options)(abs)
    with pytest.raises(ApiError) as raised:
        ciro.function(priority=-1)(abs).remote(1)
    assert not hasattr(raised.value, "__notes__")
    inner = ciro.function(lambda a, b: a + b)
    with pytest.raises(TypeError, match="keyword arguments"):
        inner.map([(1, 2)])
    mistakes = {
        "packages=": lambda: numpy.zeros(1),
        "call the function directly": lambda: inner.remote(1, 2),
        "shared=": lambda: Path("only-here").read_text(),
        "image=": lambda: __import__("ctypes").CDLL("libnothing.so.1"),
    }
    for fix, mistake in mistakes.items():
        with pytest.raises(RemoteError, match=fix):
            ciro.function(mistake).remote()
    assert "add packages=['numpy']" in caplog.text


def test_a_new_reason_for_waiting_is_told(ciro, caplog, monkeypatch):
    monkeypatch.setattr("ciro._wait_reasons._EXPLAIN_SECS", 0.1)
    parent = ciro.submit("sleep", "2")
    call = ciro.function(after=parent, resources={"gpus": 7})(abs).submit(1)
    while caplog.text.count("waits") < 2:
        with pytest.raises(TimeoutError):
            call.result(1)
    call.cancel()
