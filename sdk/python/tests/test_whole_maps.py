"""A map that is found by its key has each call at its position, or says why it has not."""

import pickle
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import running, until

from ciro import ApiError, CiroError, Client, JobFailed
from ciro._map import Mapper

KEPT = 40


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    short = {"CIRO__JOBS__HOT": "16", "CIRO__JOBS__RETENTION_COUNT": str(KEPT)}
    with running(tmp_path_factory.mktemp("whole"), 1, "--workers", 2, **short) as devnet:
        yield devnet


@pytest.fixture
def key():
    return uuid.uuid4().hex


@pytest.fixture
def work(ciro, tmp_path):
    """Returns ten times its number. The file `hold-N` makes a call wait, and `fail-N` makes it raise."""

    def work(number, padding=""):
        with open(tmp_path / "ran", "a") as ran:
            print(number, file=ran)
        while (tmp_path / f"hold-{number}").exists():
            __import__("time").sleep(0.05)
        if (tmp_path / f"fail-{number}").exists():
            raise OSError("disk full")
        return number * 10

    return ciro.function(work)


def ran():
    """The calls since the last question."""
    numbers = sorted(map(int, Path("ran").read_text().split()))
    Path("ran").write_text("")
    return numbers


def remove(ciro, job):
    """Lets retention remove a job, and all that have ended before it."""

    def is_removed():
        ciro.map("noop", [b""] * KEPT).wait()
        try:
            return not job.info()
        except ApiError:
            return True

    job.wait()
    until(is_removed)


def codes(outcomes):
    return [it.code if isinstance(it, CiroError) else it for it in outcomes]


def interrupt(submit):
    """Ends a submission after its first request."""
    post = Mapper._post_until_accepted

    async def post_once(*arguments):
        await post(*arguments)
        raise InterruptedError

    with pytest.MonkeyPatch.context() as patch, pytest.raises(InterruptedError) as raised:
        patch.setattr(Mapper, "_post_until_accepted", post_once)
        submit()
    return raised.value.accepted


def test_the_repeat_of_removed_calls_gives_no_results_for_other_items(ciro, work, key):
    for job in work.map([1, 2], key=key).jobs:
        remove(ciro, job)
    assert work.repeat_failed([1, 2], key=key) == work.repeat_failed([1, 2], key=key) == [10, 20]
    with pytest.raises(CiroError, match="an earlier repeat of this map differs"):
        work.repeat_failed([2, 1], key=key)


def test_removed_calls_are_errors_at_their_positions_and_only_they_and_the_failed_ones_run_again(ciro, work, key):
    for name in ("hold-2", "fail-3"):
        Path(name).touch()
    calls = work.map(range(5), key=key, batch=2)
    calls.jobs[0].wait()
    remove(ciro, calls.jobs[2])
    remove(ciro, calls.jobs[0])
    Path("hold-2").unlink()

    for found in (ciro.calls(key), calls):
        outcomes = list(found.results(return_exceptions=True))
        assert isinstance(outcomes.pop(3), OSError) and "retention" in str(outcomes[0])
        assert codes(outcomes) == ["job_removed", "job_removed", 20, "job_removed"]
        assert [row["price"] is None for row in found.table()] == [True, True, False, False, True]
    for jobs in (ciro.jobs(key), calls.jobs):
        assert [isinstance(it, JobFailed) for it in jobs.results(return_exceptions=True)] == [True, False, True]
    with pytest.raises(ApiError, match=r"job_forgotten\)\n.*repeat_failed\(items, key="):
        work.map(range(5), key=key, batch=2)
    with pytest.raises(CiroError, match="other_arguments"):
        work.repeat_failed(range(6), key=key, batch=2)

    Path("fail-3").unlink()
    assert ran() == [0, 1, 2, 3, 4]
    assert work.repeat_failed(range(5), key=key, batch=2) == list(ciro.calls(key)) == [0, 10, 20, 30, 40]
    assert ran() == [0, 1, 3, 4]


def test_a_repeat_is_used_after_retention_has_removed_the_jobs_before_it(ciro, work, key):
    Path("fail-1").touch()
    calls = work.map(range(2), key=key)
    calls.jobs.wait()
    Path("fail-1").rename("hold-1")
    ran()
    with ThreadPoolExecutor() as thread:
        repeat = thread.submit(calls.repeat_failed)
        until(lambda: Path("ran").read_text())
        for job in calls.jobs:
            remove(ciro, job)
        Path("hold-1").unlink()
        assert repeat.result() == [0, 10] and ran() == [1]

    assert codes(ciro.calls(key).results(return_exceptions=True)) == ["job_removed", 10]
    assert work.repeat_failed(range(2), key=key) == [0, 10] and ran() == [0]


def test_a_map_is_cancelled_although_its_first_job_is_removed(ciro, key):
    jobs = ciro.map("nobody", ["a", "b"], key=key)
    jobs[0].cancel()
    remove(ciro, jobs[0])

    ciro.jobs(key).cancel()

    assert [job.wait() for job in ciro.jobs(key)] == ["removed", "cancelled"]
    with pytest.raises(ApiError, match="unknown_job"):
        ciro.job(jobs[0].id).result()
    with pytest.raises(ApiError, match="Submit only those inputs"):
        ciro.map("nobody", ["a", "b"], key=key)


def test_an_interrupted_map_says_how_many_calls_were_submitted(ciro, work, key):
    items = [{"number": number, "padding": f"{number:20000}"} for number in range(100)]
    count = 5 * len(interrupt(lambda: work.map(items, key=key, batch=5)))

    for read in (lambda: ciro.calls(key), lambda: work.repeat_failed(items, key=key, batch=5)):
        with pytest.raises(CiroError, match=rf"only {count} of 100 calls .*\nThe same map with key=.* continues"):
            read()

    assert list(work.map(items, key=key, batch=5)) == list(ciro.calls(key)) == list(range(0, 1000, 10))
    assert ran() == list(range(100))


def test_an_interrupted_plain_map_is_cancelled_and_continued_also_after_retention(ciro, key):
    inputs = [f"{number:50000}" for number in range(24)]
    count = len(interrupt(lambda: ciro.map("nobody", inputs, key=key)))

    jobs = ciro.jobs(key)
    for found in (jobs, pickle.loads(pickle.dumps(jobs))):
        with pytest.raises(CiroError, match=f"only {count} of 24"):
            next(found.results(return_exceptions=True))

    jobs[0].cancel()
    remove(ciro, jobs[0])
    with pytest.raises(ApiError, match="job_forgotten"):
        ciro.map("nobody", inputs, key=key)
    (jobs := ciro.jobs(key)).cancel()
    assert codes(jobs.results(return_exceptions=True)) == ["job_removed", *["cancelled"] * 23]


def cancelled_in_front(work, key):
    Path("hold-0").touch()
    calls = work.map(range(6), key=key, batch=4)
    calls.jobs[0].cancel()
    return calls


def test_the_calls_after_a_cancelled_job_have_their_positions(ciro, work, key, caplog):
    calls = cancelled_in_front(work, key)

    for wanted in (key, calls.jobs):
        found = dict(ciro.calls(wanted).as_completed(return_exceptions=True))
        assert codes(found[place] for place in sorted(found)) == [*["cancelled"] * 4, 40, 50]
    assert codes(ciro.calls(calls.jobs[::-1]).results(return_exceptions=True)) == [40, 50, *["cancelled"] * 4]
    assert "wrong positions" not in caplog.text


def test_without_the_label_an_unknown_number_of_calls_is_named(devnet, work, key, caplog, monkeypatch):
    monkeypatch.setattr(Mapper, "label", lambda *_: None)
    cancelled_in_front(work, key)
    work.map(range(1, 7), key=f"{key} whole", batch=4)

    with Client(devnet.urls()) as other:
        assert len(other.calls(f"{key} whole")) == 6 and "wrong positions" not in caplog.text
        other.calls(key)
    assert "wrong positions" in caplog.text


@pytest.mark.parametrize(("batch", "items"), [(1, [1, 2, 3, 4]), (2, [1, 3, 4, 5, 6, 7])])
def test_a_map_that_is_refused_runs_nothing_and_leaves_the_results_of_its_key(ciro, work, key, batch, items):
    assert list(work.map([1, 3, 4], key=key, batch=batch)) == [10, 30, 40]
    with pytest.raises(ApiError, match="differs"):
        work.map(items, key=key, batch=batch)
    assert (list(ciro.calls(key)), ran()) == ([10, 30, 40], [1, 3, 4])


def test_a_repeat_counts_for_a_longer_map_and_a_shorter_one_repeats_nothing(work, key):
    Path("fail-1").touch()
    work.map(range(4), key=key, batch=2).jobs.wait()
    Path("fail-1").unlink()
    assert work.repeat_failed(range(4), key=key, batch=2) == [0, 10, 20, 30]
    with pytest.raises(CiroError, match="only 2 of the 4 calls"):
        work.map(range(2), key=key, batch=2).repeat_failed()
    assert work.map(range(6), key=key, batch=2).repeat_failed() == [0, 10, 20, 30, 40, 50]
    assert ran() == [0, 1, 1, 2, 3, 4, 5]
