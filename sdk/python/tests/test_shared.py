"""Shared files, and jobs that go where their data is."""

import hashlib
import json
import os
from pathlib import Path

import pytest
from conftest import running

from ciro import ApiError, Client


@pytest.fixture
def model():
    Path("model/shards").mkdir(parents=True)
    Path("model/config").write_text("small\n")
    for name in ["one", "two"]:
        Path("model/shards", name).write_bytes(os.urandom(5 << 20))
    return Path("model")


def printed(job):
    job.result()
    return list(job.logs(stream="stdout"))


def test_jobs_get_the_same_files_whatever_the_one_before_has_tried(script, model):
    shared = {"model": model, "a note": b"note\n"}
    read = "cd $FILES; stat -c %i model/config; cat model/config 'a note'; sha256sum <model/shards/one; ls model"
    first = script(read, shared=shared)
    digest = hashlib.sha256((model / "shards/one").read_bytes()).hexdigest()
    assert printed(first)[1:] == ["small", "note", f"{digest}  -", "config", "shards"]
    there = {"shared": shared, "requirements": {"workers": {"only": [first.result().worker_id]}}}
    assert printed(script(read, **there)) == printed(first)
    for accident in ["echo other >config", "touch new", "echo x 1<>shards/one", "rm shards/one"]:
        script(f"cd $FILES/model; chmod -R u+w .; ({accident}); true", **there).result()
        assert printed(script(read, **there))[1:] == printed(first)[1:], accident


def test_both_clients_send_the_shards_apart_from_a_script_that_changes(ciro, cli, model):
    before = ciro.submit("sh", shared={"model": model}).info()["shared"]
    assert [item["name"] for item in before] == ["model", "model/shards/one", "model/shards/two"]
    assert json.loads(cli("--json", "job", "submit", "-t", "sh", "--share", "model").stdout)["shared"] == before
    (model / "config").write_text("changed")
    after = ciro.submit("sh", shared={"model": model}).info()["shared"]
    assert after[0] != before[0] and after[1:] == before[1:]


@pytest.mark.parametrize("name", ["..", ".", "a:/etc", "a:rw", "a/b", "outputs", "taken"])
def test_a_name_that_could_change_a_mount_is_refused(ciro, name):
    with pytest.raises(ApiError, match="shared must have"):
        ciro.submit("sh", shared={name: b""}, files={"taken": b""})


def test_jobs_in_a_row_stay_with_their_file_and_a_busy_holder_delays_none(ciro, cli, devnet, model, tmp_path):
    files = {"weights": model / "shards/one"}
    results = [ciro.run("sh", "true", files=files) for _ in range(10)]
    assert len({result.worker_id for result in results}) == 1
    assert any("has the job's files" in cli("job", "explain", result.job_id).stdout for result in results)
    # Each job ends only when more of them run than one worker has slots.
    slots = json.loads(cli("--json", "worker", "get", results[0].worker_id).stdout)["capabilities"]["max_parallel_jobs"]
    meet = f"cd {tmp_path}; touch at-$CIRO_JOB_ID; until [ $(ls at-* | wc -l) -gt {slots} ]; do sleep 0.1; done"
    assert all(job.wait(120) == "completed" for job in ciro.map("sh", [meet] * (slots + 1), files=files))


def test_models_take_turns_in_a_cache_for_one_and_may_exceed_the_limit_for_a_file(tmp_path, monkeypatch, model):
    monkeypatch.setenv("CIRO__FILES__MAX_FILE_MB", "6")
    for key in ["CACHE_BYTES", "MAX_BYTES"]:
        monkeypatch.setenv(f"CIRO_WORKER__INPUTS__{key}", str(12 << 20))
    with running(tmp_path / "net", 1) as devnet, Client(devnet.urls()) as ciro:
        for option in ["shared", "shared", "files", "shared"]:
            (model / "shards/one").write_bytes(os.urandom(5 << 20))
            content = model if option == "shared" else model / "shards/one"
            assert ciro.run("sh", "test -e $1/model", **{option: {"model": content}}).attempt == 1
