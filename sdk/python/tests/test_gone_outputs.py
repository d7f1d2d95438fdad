"""Large outputs that expire or are lost: what an update and a repeat run again, and what readers are told."""

import json
import subprocess
import time
from pathlib import Path

import pytest
from conftest import running, until

from ciro import ApiError, Client

LARGE = 300_000


class Pipeline:
    """The first stage has large outputs, and the second one small ones."""

    def __init__(self, devnet):
        self.devnet = devnet
        Path("in").mkdir()
        for name in "ab":
            self.add(name)

    def add(self, name):
        Path("in", name).write_text(f"yes {name} | head -c {LARGE}")

    def run(self, *arguments, code=0):
        command = self.devnet.command("--node", ",".join(self.devnet.urls()), "--patience", "5", *arguments)
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        assert code in (None, done.returncode), done.stderr
        return done

    def read(self, *arguments):
        return json.loads(self.run("--json", *arguments).stdout)

    def first(self, code=0):
        return self.run("job", "submit", "--update", "--wait", "--tag=first", "--type=sh", "in", code=code).stderr

    def second(self):
        return self.run(
            "job", "submit", "--update", "--wait", "--tag=second", "--type=sha256", "--input-of=first"
        ).stderr

    def jobs(self):
        return self.read("job", "list", "--tag=first", "--state=all")["jobs"]

    def digest_of(self, name):
        job = next(job for job in self.jobs() if job["name"] == name)
        return self.read("job", "result", job["id"])["output_sha256"].removeprefix("0x")

    def expiries(self):
        return {it["sha256"]: it["expires_at"] for it in self.read("file", "list")["files"] if it["kind"] == "output"}

    def empty_worker(self):
        self.devnet("kill", "w1")
        for path in self.devnet.directory.glob("worker-1/data/outputs/*"):
            path.unlink()
        self.devnet("start", "w1")

    def until_answer(self, job_id, code):
        until(lambda: f"({code})" in self.run("job", "result", job_id, code=None).stderr)


@pytest.mark.long
def test_only_the_work_whose_output_is_gone_runs_again(tmp_path):
    with running(tmp_path / "net", 1) as devnet, Client(devnet.urls()) as ciro:
        pipeline = Pipeline(devnet)
        pipeline.first()
        pipeline.second()
        before = pipeline.expiries()
        assert "0 of 2 inputs will run" in pipeline.first()
        assert len(before) == 2 and all(end > before[digest] for digest, end in pipeline.expiries().items())

        function, items = ciro.function(lambda letter: letter * LARGE), ["x", "y"]
        calls = function.map(items, key="letters", batch=1)
        assert list(calls) == ["x" * LARGE, "y" * LARGE]

        for digest in [pipeline.digest_of("a"), calls.jobs[0].result().sha256]:
            pipeline.run("file", "remove", digest)
        assert "Its worker still has it" in pipeline.run("job", "wait", "--tag=first").stderr
        assert "0 of 2 inputs will run" in pipeline.first()
        pipeline.empty_worker()
        pipeline.until_answer(calls.jobs[0].id, "output_gone")
        assert "is gone. For a batch, repeat" in pipeline.run("job", "wait", "--tag=first").stderr
        assert "--update" in pipeline.run("job", "result", "--tag=first", "--output-dir=out", code=4).stderr

        pipeline.add("c")
        said = pipeline.first()
        assert "2 of 3 inputs will run: 1 new, 0 changed, 0 failed or cancelled, 1 whose output is gone" in said
        assert "1 of 3 inputs will run: 1 new, 0 changed" in pipeline.second()
        assert "0 of 3 inputs will run" in pipeline.second()
        pipeline.run("job", "wait", "--tag=second")

        # The large output is the same, but the parent may have done other work.
        Path("in/a").write_text(Path("in/a").read_text() + " # changed")
        pipeline.first()
        assert "1 of 3 inputs will run: 0 new, 1 changed" in pipeline.second()

        with pytest.raises(ApiError, match="repeat_failed"):
            list(ciro.calls("letters"))
        submitted = pipeline.read("status")["jobs_submitted_total"]
        for _ in range(2):
            assert function.repeat_failed(items, key="letters", batch=1) == ["x" * LARGE, "y" * LARGE]
        assert list(ciro.calls("letters")) == ["x" * LARGE, "y" * LARGE]
        assert pipeline.read("status")["jobs_submitted_total"] == submitted + 1


@pytest.mark.long
def test_updates_keep_outputs_beyond_their_time(tmp_path):
    keep_secs = 20
    with running(tmp_path / "net", 1, CIRO__FILES__KEEP_SECS=str(keep_secs)) as devnet:
        pipeline = Pipeline(devnet)
        pipeline.first()
        pipeline.second()
        pipeline.empty_worker()
        end = time.monotonic() + 1.5 * keep_secs
        while time.monotonic() < end:
            assert "0 of 2 inputs will run" in pipeline.first()
            time.sleep(1)
        assert len(pipeline.expiries()) == 2
        until(lambda: not pipeline.expiries())
        assert "0 new, 0 changed, 0 failed or cancelled, 2 whose outputs are gone" in pipeline.first()
        assert "0 of 2 inputs will run" in pipeline.second()


@pytest.mark.long
def test_a_lost_output_runs_again_only_when_every_member_has_answered(tmp_path):
    with running(tmp_path / "net", 3, "--workers", 1) as devnet:
        pipeline = Pipeline(devnet)
        pipeline.first()
        digest = pipeline.digest_of("a")
        until(lambda: len(list(devnet.directory.glob(f"node-*/data/files/{digest}"))) == 3)
        pipeline.empty_worker()
        devnet("kill", 3)
        assert "0 of 2 inputs will run" in pipeline.first()

        for node in [1, 2]:
            (devnet.directory / f"node-{node}/data/files/{digest}").unlink()
        for node in [1, 2]:
            devnet("kill", node)
            devnet("start", node)
        until(lambda: "the output of a may still exist" in pipeline.first(code=3))
        assert len(pipeline.jobs()) == 2

        (devnet.directory / f"node-3/data/files/{digest}").unlink()
        devnet("start", 3)
        pipeline.until_answer(next(job["id"] for job in pipeline.jobs() if job["name"] == "a"), "file_lost")
        assert "1 of 2 inputs will run: 0 new, 0 changed, 0 failed or cancelled, 1 whose output" in pipeline.first()
        pipeline.run("job", "result", "--tag=first", "--output-dir=out")
