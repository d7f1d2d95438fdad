"""What the owner of a worker keeps: the disk, the hours, and the say in prices while jobs run."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from conftest import running, until
from saving_workers import started

MB = 1_000_000


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("owners"), 1) as devnet:
        yield devnet


@pytest.fixture
def small_disk(tmp_path):
    (tmp_path / "disk").mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "none", tmp_path / "disk"]).returncode:
        pytest.skip("no file system can be mounted here")
    yield tmp_path / "disk"
    subprocess.run(["umount", "--lazy", tmp_path / "disk"], check=True)


def status(worker):
    return json.loads(worker.order("status", "--json"))


def with_shared_file(ciro, size):
    with open("data", "wb") as file:
        file.write(os.urandom(size))
    return ciro.submit("train", "wc -c <$1/data >$2/size", shared={"data": Path("data")}, retry={"max_attempts": 1})


def explained(job, worker):
    me = status(worker)["worker_id"]
    return next(it for it in job.explain()["workers"] if it["worker_id"] == me)


def own_answer(job, worker):
    me = status(worker)["worker_id"]
    return next((it for it in job.explain().get("workers", []) if it["worker_id"] == me and "own_answer" in it), None)


@pytest.mark.long
def test_20_jobs_with_different_shared_files_of_22_mb_complete_on_a_disk_of_100_mb(devnet, ciro, small_disk):
    with started(devnet, small_disk / "worker"):
        jobs = [with_shared_file(ciro, 22 * MB) for _ in range(20)]
        assert [job.wait(timeout=600) for job in jobs] == ["completed"] * 20


def test_the_worker_stays_within_its_limit_and_says_what_does_not_fit(devnet, ciro, tmp_path):
    with started(devnet, tmp_path / "worker", more="[limits]\ndisk_mb = 8") as worker:
        for _ in range(6):
            assert with_shared_file(ciro, 2 * MB).wait(timeout=120) == "completed"
            assert worker.bytes_on_disk() <= 8 << 20
        job = with_shared_file(ciro, 9 * MB)
        assert until(lambda: own_answer(job, worker))["misfits"][0]["wanted"] == "disk"
        assert "limits.disk_mb" in job.explain()["detail"] and job.info()["attempt"] == 0
        job.cancel()

        key = (worker.data / "worker.key").read_bytes()
        assert with_shared_file(ciro, 2 * MB).wait(timeout=120) == "completed"
        until(lambda: status(worker)["disk"]["cache_bytes"] >= 2 * MB)
        worker.order("clear-cache")
        assert status(worker)["disk"]["cache_bytes"] == 0 and worker.bytes_on_disk() < MB
        assert (worker.data / "worker.key").read_bytes() == key


def test_a_reload_takes_prices_and_hours_and_ends_no_job(devnet, ciro, tmp_path):
    with started(devnet, tmp_path / "worker") as worker:
        config = tmp_path / "worker/worker.toml"
        text = config.read_text()
        first = ciro.submit("train", f"until [ -e {tmp_path}/end ]; do sleep 0.1; done")
        until(lambda: first.info()["state"] == "running")

        config.write_text(text + "not toml")
        with pytest.raises(subprocess.CalledProcessError):
            worker.order("reload")
        config.write_text(text.replace("[price]", 'hours = ["mon 03:00-03:01"]\n[price]'))
        worker.order("reload")
        second = ciro.submit("train", "true", timeout_secs=100)
        until(lambda: second.explain()["reason"] == "no_worker_available")
        until(lambda: "outside this worker's hours" in str(explained(second, worker)["misfits"]))
        assert status(worker)["hours"].startswith("mon 03:00-03:01")

        config.write_text(text.replace("3600000", "36000"))
        worker.order("reload")
        (tmp_path / "end").touch()
        assert [first.wait(), second.wait(), first.info()["attempt"]] == ["completed", "completed", 1]
        assert 1000 <= int(second.info()["price"]) < 10_000
