"""What nodes and workers do for a job with `run`. A shell script stands for the runner."""

import hashlib
import io
import json
import os
import subprocess
import tarfile
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from conftest import running, until
from saving_workers import started

from ciro import Client

MIB = 1 << 20
RUN = {"project": "nets", "command": "python train.py"}
OPTIONS = {"run": RUN, "save_every": 600, "save_grace": 60, "resumable": False, "retry": {"exit_is_final": True}}


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    containers = ["--containers"] * bool(os.environ.get("CIRO_TEST_IMAGE"))
    with running(tmp_path_factory.mktemp("runs"), 1, *containers, CIRO__FILES__STORE_MB="200") as devnet:
        yield devnet


def get(devnet, path, node=0, **headers):
    return urllib.request.urlopen(urllib.request.Request(devnet.urls()[node] + path, headers=headers)).read()


def files_in(directory):
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if not path.is_dir())


def until_log_ends(devnet, job):
    """The worker has then stored its last save, or given it up."""
    until(lambda: json.loads(get(devnet, f"/jobs/{job.id}/logs?format=json"))["ended"])
    return job.info()


def sent_bytes(devnet):
    lines = get(devnet, "/metrics").decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("ciro_job_checkpoint_bytes_total"))


def test_a_result_omits_what_the_client_has_and_no_leftover_process_delays_it(script, devnet):
    text = """cd $OUT; echo old >same; echo new >model; echo key >.netrc; ln -s $FILES/data/a link
        touch -d @1000 same; printf '4 1000000000000 same\\0' >.ciro-sent
        (exec 3>>model; while :; do :; done) &"""
    Path("data").mkdir()
    Path("data/a").touch()
    name = os.urandom(4).hex()
    script("true", name=name)
    job = script(text, shared={"data": Path("data")}, name=name, **OPTIONS)
    assert files_in(job.result().extract("result")) == ["model"] and not list(job.logs())
    (listed,) = json.loads(get(devnet, f"/jobs?run=true&name={name}"))["jobs"]
    assert (listed["id"], listed["run"], listed["resumable"]) == (job.id, RUN, False)


def test_only_the_first_process_gets_sigterm_and_the_log_ends_after_the_last_save(script, devnet):
    child = "trap 'echo TERM >>signals' TERM; echo ready; until [ -e stop ]; do sleep 0.1; done; echo done >>signals"
    job = script(f"cd $OUT; trap 'touch stop; wait; exit 130' TERM; ({child}) & wait", **OPTIONS)
    until(lambda: "ready" in job.logs())
    job.cancel()
    ended = until_log_ends(devnet, job)
    assert ended["files_fetched"] is False and ended["files_expire_at"] > ended["finished_at"]
    assert (job.saved("saved") / "signals").read_text() == "done\n"
    until(lambda: job.info()["files_fetched"])


def test_a_run_that_ends_by_sigint_is_saved(script):
    job = script("echo best >$OUT/model; exit 130", **OPTIONS)
    assert job.wait() == "failed" and job.info()["attempt"] == 1
    assert files_in(job.saved("saved")) == ["model"]


@pytest.mark.parametrize("is_cancelled", [False, pytest.param(True, marks=pytest.mark.long)])
def test_large_outputs_are_in_a_final_checkpoint_that_a_cancel_does_not_stop(script, devnet, is_cancelled):
    job = script(f"cd $OUT; echo log >log; head -c {33 * MIB} /dev/urandom >model; echo done", **OPTIONS)
    if is_cancelled:
        before = sent_bytes(devnet)
        while sent_bytes(devnet) == before:
            pass
        job.cancel()
    else:
        with pytest.warns(UserWarning, match="lacks some outputs"):
            assert files_in(job.result().extract("result")) == ["ciro-left-out.txt", "log"]
    assert until_log_ends(devnet, job)["saved"]["final"] and not [line for line in job.logs() if "not stored" in line]
    assert (job.saved("saved") / "model").stat().st_size == 33 * MIB


@pytest.mark.parametrize("how", ["stop", *(pytest.param(it, marks=pytest.mark.long) for it in ["kill", "hand back"])])
def test_a_run_that_has_saved_does_not_start_again(ciro, devnet, tmp_path, how):
    with started(devnet, tmp_path / "worker") as worker:
        job = ciro.submit("train", "echo best >$2/model; exec sleep 600", **{**OPTIONS, "save_every": 1})
        until(lambda: job.info().get("saved"))
        worker.interrupt(how)
        assert job.wait() == "failed"
    ended = job.info()
    assert ended["attempt"] == 1 and int(ended["owed"]) > 0 and "not resumable" in ended["error"]["detail"]
    assert ended["error"]["code"] == ("worker_restarted" if how == "kill" else "worker_stopping")
    assert files_in(job.saved("saved")) == ["model"]


@pytest.mark.parametrize(
    ("end", "nodes"), [("exit 0", 1), *(pytest.param(it, 3, marks=pytest.mark.long) for it in ["exit 1", "sleep 600"])]
)
def test_the_worker_keeps_a_last_save_that_the_store_refuses(tmp_path, end, nodes):
    with running(tmp_path / "net", nodes, "--workers", 0, CIRO__FILES__STORE_MB="16") as devnet:
        token = devnet.administer("token", "create", "--name", "ada", "--can", "submit")
        own, last = {"Authorization": f"Bearer {token}"}, nodes - 1
        with Client(devnet.urls(), token=token) as ciro, started(devnet, tmp_path / "worker") as worker:
            job = ciro.submit("train", f"head -c {33 * MIB} /dev/urandom >$2/model; echo ready; {end}", **OPTIONS)
            if end == "sleep 600":
                until(lambda: "ready" in job.logs())
                job.cancel()
            job.wait()
            failure = until_log_ends(devnet, job)["save_failure"]
            assert failure["last"] and "files.store_mb" in failure["detail"]
            archive = get(devnet, f"/jobs/{job.id}/kept", last, **own)
            assert failure["kept"] == {"sha256": "0x" + hashlib.sha256(archive).hexdigest(), "size": len(archive)}
            assert tarfile.open(fileobj=io.BytesIO(archive)).getmember("model").size == 33 * MIB
            assert get(devnet, f"/jobs/{job.id}/kept", last, Range="bytes=9000-9999", **own) == archive[9000:10000]
            with pytest.raises(urllib.error.HTTPError, match="404") as refused:
                get(devnet, f"/jobs/{job.id}/kept")
            refused.value.close()
            worker.until_it_keeps_no_checkpoint()


def save_again_and_again(devnet, ciro, tmp_path, sizes, step, saves):
    """The log grows by `step` bytes between two saves. Returns the job, and the bytes that were sent."""
    write = "".join(f"head -c {size} /dev/urandom >next; mv next $2/{n}; " for n, size in enumerate(sizes))
    grow = f"head -c {step} /dev/urandom >next; cat next >>$2/log"
    script = f"{write} for n in $(seq {saves}); do {grow}; until [ -e {tmp_path}/$n ]; do sleep 0.1; done; done; exit 1"
    before = sent_bytes(devnet)
    job = ciro.submit("dir", script, save_every=1, timeout_secs=3600, retry={"exit_is_final": True})
    for n in range(1, saves + 1):
        size = sum(sizes) + n * step
        until(lambda least=size: job.info().get("saved", {"size": 0})["size"] > least, seconds=120 + size / 1e6)
        (tmp_path / str(n)).touch()
    job.wait()
    return job, sent_bytes(devnet) - before


@pytest.mark.long
def test_a_save_sends_only_the_large_files_that_have_changed(devnet, ciro, tmp_path):
    job, sent = save_again_and_again(devnet, ciro, tmp_path, [4 * MIB, 2 * MIB], 20_000, saves=2)
    assert 6 * MIB < sent < 6.2 * MIB
    saved = job.info()["saved"]
    archive = get(devnet, f"/files/{saved['sha256']}")
    assert "0x" + hashlib.sha256(archive).hexdigest() == saved["sha256"]
    assert get(devnet, f"/files/{saved['sha256']}", Range=f"bytes=100-{5 * MIB}") == archive[100 : 5 * MIB + 1]
    assert ciro.submit("dir", "[ $(wc -c <$2/log) = 40000 ] && rm $2/*", resume_from=job).wait() == "completed"


@pytest.mark.long
def test_ten_saves_send_an_unchanged_gigabyte_once_and_a_backup_has_it(tmp_path):
    # With the log, the archive grows beyond 1 GiB.
    sizes, step = [1_000_000_000, 5_000_000, 12_000_000, 50_000_000], 1_000_000
    with running(tmp_path / "net", 1, "--workers", 1) as devnet, Client(devnet.urls()) as ciro:
        _, sent = save_again_and_again(devnet, ciro, tmp_path, sizes, step, saves=10)
        print(f"ten saves of {sum(sizes)} unchanged bytes and a log of {10 * step} have sent {sent}")
        assert sent < 1.1 * sum(sizes)
        devnet.administer("cluster", "backup", "--with-files", "backup")
        assert sum(sizes) < Path("backup").stat().st_size < 1.1 * sum(sizes)
    subprocess.run(["rm", "-r", tmp_path / "net", "backup"], check=True)
