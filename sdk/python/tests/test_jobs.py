"""Jobs, maps and pipelines on a real network."""

import asyncio
import datetime
import gzip
import hashlib
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ciro import ApiError, AsyncClient, CiroError, Client, JobFailed, SubmissionRefused

ONCE = {"max_attempts": 1}


def test_bytes_texts_and_files_of_any_size_are_inputs(ciro):
    large = os.urandom(300_000)
    Path("small").write_bytes(b"small")
    Path("large").write_bytes(large)
    inputs = [b"", "grüß", Path("small"), Path("large"), large]
    expected = [b"", "grüß".encode(), b"small", large, large]
    assert [result.content for result in ciro.map("cat", inputs).results()] == expected
    result = ciro.run("cat", Path("large"))
    assert (result.size, result.sha256) == (len(large), hashlib.sha256(large).hexdigest())
    assert result.save("copy").read_bytes() == large
    assert ciro.job(result.job_id).info()["name"] == "large"


def test_a_checked_map_needs_a_trusted_worker_that_fits(ciro):
    results = list(ciro.map("cat", ["a", "b"], check=True).results())
    assert [ciro.job(result.job_id).info()["check"]["state"] for result in results] == ["trusted", "trusted"]
    with pytest.raises(CiroError, match="no trusted worker"):
        ciro.map("cat", ["a", "b"], check={"type": "missing_judge"})


def test_a_directory_goes_in_and_comes_out(ciro):
    Path("tree/deep/empty").mkdir(parents=True)
    Path("tree/deep/text").write_text("hello")
    result = ciro.run("compress", files={"tree": Path("tree"), "loose": b"bytes"}, env={"LEVEL": "1"})
    result.extract("out")
    assert gzip.decompress(Path("out/tree/deep/text.gz").read_bytes()) == b"hello"
    assert Path("out/tree/deep/empty").is_dir() and Path("out/loose.gz").is_file()
    with pytest.raises(FileExistsError):
        result.extract("out")
    with pytest.raises(ValueError, match="not a directory"):
        ciro.run("cat", "text").extract("other")
    assert sorted(os.listdir()) == ["out", "tree"]
    Path("tree/link").symlink_to("deep")
    with pytest.warns(UserWarning, match="left out of tree.*: link"):
        ciro.submit("compress", files={"tree": Path("tree")})


def test_a_reduce_waits_for_its_map_and_outlives_the_client(devnet):
    with Client(devnet.urls()) as first:
        parts = first.map("wordcount", ["word " * count for count in range(20)])
        total = first.submit("sum", files={"counts": parts, "last": parts[-1]})
    with Client(devnet.urls()) as second:
        assert second.job(total.id).result().text == f"{sum(range(20)) + 19}\n"
    with pytest.raises(CiroError, match="closed"):
        total.wait()


def test_jobs_are_yielded_as_they_end_and_a_timeout_leaves_them_running(ciro):
    slow, quick = jobs = ciro.map("sleep", ["600", "0"])
    ending = jobs.as_completed()
    assert next(ending) is quick
    with pytest.raises(TimeoutError):
        slow.result(timeout=0.1)
    after = ciro.submit("noop", after=slow)
    assert after.explain()["reason"] == "awaits_jobs"
    jobs.cancel()
    assert list(ending) == [slow]
    assert [job.wait() for job in (slow, quick, after)] == ["cancelled", "completed", "failed"]


def test_a_failed_job_raises_with_its_code_and_the_end_of_its_log(ciro):
    job = ciro.submit("sleep", "nonsense", retry=ONCE)
    with pytest.raises(JobFailed) as raised:
        job.result()
    failure = pickle.loads(pickle.dumps(raised.value))
    assert (failure.job_id, failure.state, failure.code) == (job.id, "failed", "exit_code")
    assert "nonsense" in failure.log and "nonsense" in str(failure)
    assert "nonsense" in next(job.logs(stream="stderr"))
    job.retry()
    assert (job.wait(), job.info()["attempt"]) == ("failed", 2)


def test_nobody_gets_the_old_failure_of_a_child_after_the_retry_of_its_parent(ciro):
    first = last = ciro.submit("sleep", "nonsense", retry=ONCE)
    for _ in range(3):
        last = ciro.submit("sum", files={"part": last})
    assert last.wait() == "failed"
    failed_at = last.info()["finished_at"]
    first.retry()
    assert last.info()["finished_at"] != failed_at


def test_a_huge_file_or_directory_is_refused_before_it_is_read(ciro):
    Path("tree").mkdir()
    with Path("tree/holes").open("wb") as file:
        file.truncate(1 << 40)
    for path in [Path("tree/holes"), Path("tree")]:
        with pytest.raises(ApiError) as raised:
            ciro.submit("sum", files={"huge": path})
        assert raised.value.code == "file_too_large"


def test_logs_are_followed_from_before_the_start_and_through_retries(ciro):
    first = ciro.submit("sleep", "1")
    assert list(ciro.submit("cat", "a\nü\nlast", after=first).logs(follow=True)) == ["a", "ü", "last"]
    twice = ciro.submit("sleep", "nonsense", retry={"max_attempts": 2, "initial_delay_ms": 3_000})
    assert sum("nonsense" in line for line in twice.logs(follow=True)) == 2
    never = ciro.submit("nobody")
    assert list(never.logs()) == []
    never.cancel()
    assert list(never.logs(follow=True)) == []


def test_a_key_gives_the_same_jobs_again(ciro):
    jobs = ciro.map("cat", ["a", "b"], key="schlüssel")
    jobs.wait()
    again = ciro.map("cat", iter(["a", "b", "c"]), key="schlüssel")
    assert [job.id for job in again[:2]] == [job.id for job in jobs]
    assert [result.text for result in again.results()] == ["a", "b", "c"]
    with pytest.raises(SubmissionRefused) as raised:
        ciro.map("cat", ["a", "changed"], key="schlüssel")
    assert (raised.value.code, raised.value.index, raised.value.accepted) == ("idempotency_conflict", 1, [jobs[0].id])
    assert ciro.submit("noop", key="one").id == ciro.submit("noop", key="one").id


def test_wrong_arguments_are_named(ciro):
    with pytest.raises(ApiError) as raised:
        ciro.submit("noop", priority=99)
    assert (raised.value.status, raised.value.code, raised.value.field) == (422, "invalid_field", "priority")
    assert raised.value.hint
    for call, error in [
        (lambda: ciro.submit("noop", colour="red"), ApiError),
        (lambda: ciro.submit("noop", 7), TypeError),
        (lambda: ciro.submit("noop", Path("missing")), FileNotFoundError),
        (lambda: ciro.submit("noop", Path()), IsADirectoryError),
        (lambda: ciro.submit("sum", files={"model": "model.onnx"}), TypeError),
        (lambda: ciro.map("noop", "text"), TypeError),
        (lambda: ciro.job("../status"), ValueError),
        (lambda: ciro.job("00000000-0000-4000-8000-000000000001").wait(), ApiError),
    ]:
        with pytest.raises(error):
            call()
    tomorrow = datetime.datetime.now() + datetime.timedelta(days=1)
    assert ciro.submit("noop", deadline=tomorrow, max_price=10**30, tags=("a",)).wait() == "completed"
    assert list(ciro.map("noop", []).results()) == []


def test_the_bar_counts_the_jobs(ciro, capsys):
    ciro.map("noop", [b""] * 3, progress=True).wait()
    assert "3/3" in capsys.readouterr().err
    ciro.map("noop", [b""] * 3).wait()
    assert capsys.readouterr().err == ""


def test_both_clients_work_in_an_event_loop(devnet, ciro):
    async def story():
        async with AsyncClient(devnet.urls()) as client:
            results = await asyncio.gather(*(client.run("cat", str(number)) for number in range(20)))
            assert [await result.text() for result in results] == [str(number) for number in range(20)]
            jobs = await client.map("wordcount", ["a b", "c"])
            assert [await result.read() async for result in jobs.results()] == [b"2\n", b"1\n"]
        assert ciro.run("cat", "blocking").text == "blocking"

    asyncio.run(story())


def test_a_script_that_forks_and_closes_nothing_ends_quietly(devnet):
    script = """if True:
        import os, ciro
        client = ciro.Client()
        next(client.map("noop", [b""] * 100).results())
        if not os.fork():
            try:
                client.run("noop")
            except ciro.CiroError as error:
                print(error.code, ciro.Client().run("cat", "child").text, flush=True)
            os._exit(0)
        os.wait()
    """
    env = {**os.environ, "CIRO_NODE": ",".join(devnet.urls())}
    done = subprocess.run([sys.executable, "-W", "ignore", "-c", script], env=env, capture_output=True, timeout=120)
    # A loop that ends early names its jobs if some of them still run.
    others = re.sub(rb"100 jobs were submitted.*\n  fetch: .*\n  cancel: .*\n", b"", done.stderr)
    assert (done.returncode, done.stdout, others) == (0, b"forked child\n", b"")
