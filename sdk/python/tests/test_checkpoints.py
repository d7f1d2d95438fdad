"""Long jobs whose outputs are saved, as commands and, with CIRO_TEST_IMAGE, in containers."""

import itertools
import json
import os
import re
import signal
from pathlib import Path

import pytest
from conftest import running, until

from ciro import ApiError, CiroError, Client, JobFailed

NAMES = itertools.count()


def saved(job):
    """The files of the newest checkpoint."""
    try:
        return {path.name: path.read_text() for path in job.saved(f"saved-{next(NAMES)}").iterdir()}
    except CiroError as error:
        assert error.code == "no_checkpoint"
        return {}


@pytest.mark.parametrize(("end", "code"), [("exit 3", "exit_code"), ("sleep 600", "timeout")])
def test_a_failure_keeps_the_outputs_and_a_retry_continues(script, end, code):
    text = f"echo step >>$OUT/steps; [ $(wc -l <$OUT/steps) = 3 ] || {end}"
    job = script(text, save_every="10m", timeout_secs=5)
    with pytest.raises(JobFailed, match=code):
        job.result()
    # Another worker has repeated the early failure once.
    assert saved(job) == {"steps": "step\n" * 2} and job.info()["attempt"] == 2
    job.retry()
    assert (job.result().extract("result") / "steps").read_text() == "step\n" * 3


def test_what_a_program_saves_when_it_is_cancelled_starts_another_job(script):
    job = script("trap 'echo last >$OUT/state; exit 1' TERM; echo ready; sleep 600 & wait", save_every=600)
    until(lambda: "ready" in job.logs())
    job.cancel()
    assert until(lambda: saved(job)) == {"state": "last\n"}
    continued = script("echo more >>$OUT/state", resume_from=job)
    assert (continued.result().extract("result") / "state").read_text() == "last\nmore\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("handler", "expected"),
    [
        ("echo rest >&3; exit 1", {"model": "half\nrest\n"}),
        ("sleep 3; echo last >state; exit 143", {"state": "last\n"}),
        ("echo last >state; sleep 600", {}),
    ],
)
def test_the_last_save_has_what_the_program_has_finished_in_its_grace(script, handler, expected):
    text = f"cd $OUT; trap '{handler}' TERM; touch old; exec 3>model; echo half >&3; sleep 600 & wait"
    job = script(text, save_every=600, save_grace=5, timeout_secs=2)
    assert job.wait() == "failed"
    assert saved(job) == {"old": "", **expected}


def test_an_open_file_keeps_its_last_version_while_the_others_go_on(script):
    first = script("echo whole >$OUT/model; exit 1", save_every=1)
    first.wait()
    writing = "cd $OUT; exec 3>model 4>new; echo half >&3; for n in $(seq 6000); do echo $n >count; sleep 0.1; done"
    job, counts = script(writing, resume_from=first), set()
    while len(counts - {None}) < 3:
        files = saved(job)
        counts.add(files.pop("count", None))
        assert files == {"model": "whole\n"} and "" not in counts
    assert any("open for writing" in line for line in job.logs())
    assert job.info()["saved"]["left_out"] == '"model", "new"'
    job.cancel()


def test_nothing_is_saved_of_a_job_that_was_killed_while_it_wrote(script):
    job = script("sh -c 'echo half; kill -KILL $$' >$OUT/model; exit $?", save_every=600)
    assert job.wait() == "failed" and saved(job) == {}


def test_the_command_line_fetches_a_checkpoint_and_continues_with_the_same_files(cli):
    Path("word").write_text("first\n")
    Path("job.sh").write_text('cat "$1/word" >>"$2/words"; grep -q second "$2/words"')
    options = ["--attach", "word", "--trusted", "--save-every", "1h", "--max-attempts", "1"]
    job = cli("job", "submit", "-t", "dir", "job.sh", *options).stdout.strip()
    cli("job", "wait", job, code=5)
    cli("job", "result", job, "--saved", "--output-dir", "now")
    assert Path("now/words").read_text() == "first\n"
    assert "payload" in cli("job", "submit", "--resume-from", job, code=2).stderr
    again = cli("job", "submit", "--resume-from", job, "job.sh").stdout.strip()
    cli("job", "wait", again, code=5)
    assert json.loads(cli("--json", "job", "get", again).stdout)["requirements"]["workers"]["trusted"]
    Path("word").write_text("second\n")
    cli("job", "run", "--resume-from", again, "job.sh", "--attach", "word", "--output-dir", "end")
    assert Path("end/words").read_text() == "first\nfirst\nsecond\n"


def test_options_that_do_not_go_with_checkpoints_are_named(ciro):
    for option, value in [("redundancy", 3), ("check", True), ("metered", False)]:
        with pytest.raises(ApiError, match=f"combined with {option}"):
            ciro.submit("dir", save_every=1, **{option: value})
    job = ciro.submit("compress", save_every=1)
    assert "checkpoints = true" in json.dumps(job.explain())
    job.cancel()


@pytest.mark.parametrize(("steps", "kills"), [(18, 1), pytest.param(60, 5, marks=pytest.mark.long)])
def test_a_job_outlives_its_workers_and_leaders_and_pays_them_all(tmp_path, monkeypatch, cli, steps, kills):
    monkeypatch.setenv("CIRO_WORKER__PRICE__PER_CPU_HOUR", "3600000")
    monkeypatch.setenv("CIRO_WORKER__WORKER__SHUTDOWN_GRACE_SECS", "1")
    done = tmp_path / "done"
    done.touch()
    # The step ends with its worker, as on a machine that loses power. An attempt that the test will end waits for that
    # after six steps, so that the job cannot complete first on a slow machine.
    program = f"""cd $2; touch steps; own=0
        for n in $(seq $(($(wc -l <steps) + 1)) {steps}); do
            [ $((own++)) -lt 6 -o $CIRO_ATTEMPT -gt {kills + 1} ] || sleep 600
            sleep 1; echo $n; echo $n >>steps; echo $CIRO_ATTEMPT $n >>{done}
        done"""
    with running(tmp_path / "net", 3) as devnet, Client(devnet.urls()) as ciro:
        job = ciro.submit("dir", program, save_every=3, retry={"max_attempts": 1}, resources={"cpus": 1})
        for attempt in range(1, kills + 2):
            until(lambda n=attempt: job.info().get("saved", {}).get("attempt") == n)
            until(lambda n=attempt: len(re.findall(f"^{n} ", done.read_text(), re.MULTILINE)) >= 4)
            worker = next(it for it in devnet.workers() if it["worker_id"] == job.info()["worker_id"])
            os.kill(worker["pid"], signal.SIGKILL if attempt <= kills else signal.SIGTERM)
            if attempt in (1, 3):
                devnet("kill-leader")
            until(lambda n=attempt: job.info()["attempt"] > n)
            devnet("resume")
        assert (job.result().extract("result") / "steps").read_text().split() == [str(n + 1) for n in range(steps)]
        receipt = cli("job", "receipt", job.id, node=",".join(devnet.urls())).stdout
    numbers = [int(line.split()[1]) for line in done.read_text().splitlines()]
    repeated = [before - after + 1 for before, after in itertools.pairwise(numbers) if after <= before]
    print("steps that were repeated:", repeated)
    assert all(count <= 6 for count in repeated)
    paid = json.loads(receipt)["receipt"]["metered"]["attempts"]
    assert len(paid) == kills + 2 and all(int(attempt["owed"]) >= 3000 for attempt in paid)
    assert f"for {kills + 2} attempts" in devnet.cli("verify", "-", typed=receipt)
