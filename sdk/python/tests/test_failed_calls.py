"""A failed call is in its job's log, where people without Python find it."""

import json
import os
import time
import urllib.parse
import urllib.request

import pytest
from conftest import running

from ciro import RemoteError


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("failed"), 1) as devnet:
        devnet.administer("worker", "admission", "closed")
        yield devnet


@pytest.mark.parametrize("keep_warm", [0, 30])
def test_the_log_has_the_traceback_without_secrets_and_python_does_not_print_it(ciro, cli, capsys, keep_warm):
    def parse(row):
        print(f"reading {row}", end="", flush=True)
        if row == "bad":
            raise ValueError(f"bad row\rfor {os.environ['PASSWORD']}")

    function = ciro.function(parse, secrets={"PASSWORD": "hunter2"}, keep_warm=keep_warm)
    failed = function.submit("bad")
    with pytest.raises(ValueError, match="bad row"):
        failed.result()
    good = function.submit("good")
    good.result()

    assert capsys.readouterr().out == "reading bad\nreading good\n"
    log = cli("job", "logs", failed.job.id).stdout
    assert "Traceback" in log and "in parse" in log and "ValueError: bad row" in log
    assert "[secret]" in log and "hunter2" not in log
    assert list(good.job.logs()) == ["reading good"]


@pytest.mark.long
@pytest.mark.parametrize("keep_warm", [0, 30])
def test_the_log_names_a_call_that_has_crashed_and_those_that_were_too_late(ciro, keep_warm):
    def work(step):
        if step == "crash":
            os._exit(7)
        time.sleep(600 * (step == "sleep"))

    calls = ciro.function(work, timeout_secs=8, keep_warm=keep_warm).map(["fine", "crash", "sleep", "fine"], batch=4)
    calls.jobs.wait()

    assert [line.removeprefix("[failed call] ") for line in calls.jobs[0].logs()] == [
        "Call 2 of 4 in this job has failed:",
        "the process of this call has ended with exit code 7",
        "Call 3 of 4 in this job has failed, and 1 more in the same way:",
        "the job's time was over after 2 of its 4 calls",
    ]


def test_thousands_of_failures_leave_a_short_log_and_a_whole_result(ciro):
    def refuse(number):
        raise ValueError(number, "long" * 5000 * (number == 0))

    calls = ciro.function(refuse).map(range(3000), batch=3000)
    errors = list(calls.results(return_exceptions=True))

    assert [error.args[0] for error in errors if isinstance(error, RemoteError)] == list(range(3000))
    log = "\n".join(calls.jobs[0].logs())
    assert log.count("Traceback") == 10 and "leaves out 2990 more" in log and len(log) < 12_000


def get(devnet, path):
    with urllib.request.urlopen(devnet.urls()[0] + path) as answer:
        return json.load(answer)


@pytest.mark.parametrize("size", [1, 3_000_000])
def test_a_map_with_its_repeat_is_one_batch_that_counts_its_failed_calls(ciro, cli, devnet, size):
    def pad(number):
        return "x" * size if number % 3 == 0 else 1 // (number % 3 - 1)

    key = f"größe {size}"
    calls = ciro.function(pad).map(range(6), key=key, batch=3)
    calls.jobs.wait()
    assert "1 call has raised an exception" in cli("job", "wait", calls.jobs[0].id).stderr
    calls.repeat_failed(return_exceptions=True)

    summary = get(devnet, f"/jobs/summary?map={urllib.parse.quote(key)}")
    assert (summary["counts"]["completed"], summary["raised_calls"]) == (3, 4)
    assert [(it["map"], it["name"]) for it in summary["maps"]] == [(key, "pad")]
    assert get(devnet, f"/jobs/{calls.jobs[0].id}")["tags"] == []


def test_the_label_of_a_map_changes_no_id(ciro, devnet, monkeypatch):
    """Stored maps may lack it. The inputs fill several requests, and the ids depend on where each of them ends."""
    inputs, key = [f"{number:2000}" for number in range(900)], "k" * 255
    with monkeypatch.context() as unlabelled:
        unlabelled.setattr("ciro._map.Mapper.label", lambda *_: None)
        before = ciro.map("nobody_has_this", inputs[:800], key=key)
    after = ciro.map("nobody_has_this", inputs, key=key)
    assert [job.id for job in after][:800] == [job.id for job in before]
    assert [get(devnet, f"/jobs/{job.id}").get("map") for job in (after[0], after[899])] == [None, key]
    after.cancel()
