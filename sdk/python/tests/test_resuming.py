"""Programs that were not written for checkpoints, large checkpoints, and workers that are broken or wanted back."""

import datetime
import functools
import hashlib
import json
import os
import random
import re
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest
from conftest import running, until
from saving_workers import started

from ciro import Client

PROGRAMS = Path(__file__).parent / "programs"
TRAINER_PYTHON = os.environ.get("CIRO_TEST_TRAINER_PYTHON")
heavy = pytest.mark.skipif(not TRAINER_PYTHON, reason="scripts/test.sh --all checkpoints runs it")
MIB = 1 << 20
# Counts its steps in a file that it appends to, until the file `end` exists.
COUNTER = """cd $2; touch steps; echo "from step $(wc -l <steps)"
    until [ -e {end} ]; do echo step >>steps; sleep 0.1; done"""


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    """One node, with files of at most 1 MiB in a store of 16 MiB."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CIRO__FILES__MAX_FILE_MB", "1")
        patch.setenv("CIRO__FILES__STORE_MB", "16")
        with running(tmp_path_factory.mktemp("small"), 1) as devnet:
            patch.undo()
            yield devnet


@pytest.fixture
def worker(devnet, tmp_path):
    with started(devnet, tmp_path / "worker") as worker:
        yield worker


def submit(ciro, script, **options):
    options = {"save_every": 1, "resources": {"cpus": 1}, "retry": {"max_attempts": 9}, **options}
    return ciro.submit("train", script, **options)


def until_saved(job, attempt, after=None):
    def is_new():
        info = job.info()
        assert info["state"] not in ("failed", "completed"), info
        saved = info.get("saved")
        return saved and saved["attempt"] >= attempt and saved != after and saved

    return until(is_new)


def first_steps(cli, job, attempts=None):
    """The step from which each attempt has started, if it got that far."""
    logs = [attempt_log(cli, job, attempt) for attempt in attempts or range(1, job.info()["attempt"] + 1)]
    return [int(step) for log in logs for step in re.findall(r"from step (\d+)", log)]


def attempt_log(cli, job, attempt):
    done = cli("job", "logs", job.id, "--attempt", str(attempt), code=None)
    return done.stdout + done.stderr


def metric(devnet, name):
    text = urllib.request.urlopen(f"{devnet.urls()[0]}/metrics").read().decode()
    return sum(float(line.split()[-1]) for line in text.splitlines() if line.startswith(name))


def disturbed(ciro, worker, command, **options):
    """Runs a program whose worker is killed, stopped and paused at random moments, five times in all."""
    seed = int(os.environ.get("CIRO_TEST_SEED", random.getrandbits(32)))
    print(f"CIRO_TEST_SEED={seed}")
    rng, ways = random.Random(seed), ["kill", "stop", "hand back"]
    job = submit(ciro, f"exec {command}", **options)
    for how in rng.sample(ways + rng.choices(ways, k=2), 5):
        until_saved(job, job.info()["attempt"] or 1)
        time.sleep(rng.random())
        attempt = job.info()["attempt"]
        worker.interrupt(how)
        until(lambda before=attempt: job.info()["attempt"] > before)
    result = job.result().extract("result")
    worker.until_it_keeps_no_checkpoint()
    return job, result


@pytest.mark.parametrize(
    ("command", "first"),
    [
        (f"{sys.executable} {PROGRAMS}/rows.py 150", 0),
        pytest.param(f"sh {PROGRAMS}/links.sh 150", 1, marks=pytest.mark.long),
    ],
    ids=["rows", "links"],
)
def test_an_interrupted_program_completes_with_all_rows(ciro, worker, command, first):
    _, result = disturbed(ciro, worker, command)
    rows = [int(row) for row in (result / "rows.csv").read_text().split()]
    assert sorted(set(rows)) == list(range(first, first + 150)) and len(rows) <= 155
    assert not list(result.glob("latest/ckpt-*")), "the link was a directory"


@heavy
def test_heavy_optuna_completes_all_trials(ciro, worker, cli):
    job, result = disturbed(ciro, worker, f"{TRAINER_PYTHON} {PROGRAMS}/study.py 100")
    starts = first_steps(cli, job)
    assert (result / "trials").read_text() == "100" and starts == sorted(starts) and starts[-1] > 0


@heavy
def test_heavy_trainer_ends_with_the_weights_of_an_undisturbed_run(ciro, worker, cli):
    program = [TRAINER_PYTHON, f"{PROGRAMS}/trainer.py", "300"]
    subprocess.run([*program, "0"], check=True)
    job, result = disturbed(ciro, worker, " ".join([*program, "0.1"]))
    assert (result / "final/model.safetensors").read_bytes() == Path("outputs/final/model.safetensors").read_bytes()
    starts = first_steps(cli, job)
    print("attempts started from the steps", starts)
    assert starts[-1] > 0 and 0 not in starts[1:]


@heavy
def test_heavy_the_files_of_the_usual_writers_load_after_each_of_20_kills(cli, tmp_path):
    print("seed", seed := random.randrange(1 << 32))
    moments, starts = random.Random(seed), []
    with running(tmp_path / "net", 1) as devnet, Client(devnet.urls()) as ciro:
        with started(devnet, tmp_path / "worker") as worker:
            own_cli = functools.partial(cli, node=devnet.urls()[0])
            program = f"exec {TRAINER_PYTHON} {PROGRAMS}/writers.py $2 {tmp_path}/end"
            job = submit(ciro, program, save_every=3, retry={"max_attempts": 20, "exit_is_final": True})
            for _ in range(20):
                until_saved(job, job.info()["attempt"], after=job.info().get("saved"))
                time.sleep(moments.uniform(0, 6))
                attempt = job.info()["attempt"]
                worker.interrupt("kill")
                until(lambda before=attempt: job.info()["attempt"] > before)
                # At the end, the job's history no longer has the first attempts.
                starts += first_steps(own_cli, job, [attempt])
            (tmp_path / "end").touch()
            job.result()
            starts += first_steps(own_cli, job, [job.info()["attempt"]])
            oldest = int(re.findall(r"oldest file of step (\d+)", attempt_log(own_cli, job, job.info()["attempt"]))[0])
        print("attempts started from the steps", starts)
        assert "given_up" not in job.info() and starts == sorted(set(starts)) and len(starts) > 15
        assert oldest >= starts[10], "no file may be left out of every checkpoint"


def test_what_a_handler_saves_is_kept_although_it_exits_with_130(ciro, worker):
    job = submit(ciro, "cd $2; [ -e last ] && exit; trap 'touch last; exit 130' TERM; touch first; sleep 600 & wait")
    until_saved(job, 1)
    worker.interrupt("hand back")
    job.result(120)


@pytest.mark.long
def test_a_broken_worker_between_two_good_ones_costs_no_saved_step(devnet, ciro, cli, tmp_path):
    with started(devnet, tmp_path / "first"):
        job = submit(ciro, COUNTER.format(end=tmp_path / "end"), retry={"max_attempts": 1})
        until_saved(job, 1, after=until_saved(job, 1))
    steps = len((job.saved("saved") / "steps").read_text().split())
    with started(devnet, tmp_path / "broken", command='["sh", "-c", "exit 1", "{outputs}"]'):
        until(lambda: "given_up" in job.info())
    assert "was given up" in job.explain()["detail"]
    assert len((job.saved("given-up", given_up=True) / "steps").read_text().split()) == steps
    with started(devnet, tmp_path / "last"):
        (tmp_path / "end").touch()
        job.result()
        assert f"from step {steps}" in job.logs()


def test_a_checkpoint_that_no_attempt_can_load_gives_way_to_the_one_before_it(ciro, worker, cli, tmp_path):
    script = f"""cd $2; [ ! -e half ] || {{ echo crash >>log; exit 1; }}; [ ! -e good ] || exit 0
        touch good; until [ -e {tmp_path}/go ]; do sleep 0.1; done; touch half; sleep 600"""
    job = submit(ciro, script, retry={"max_attempts": 1})
    good = until_saved(job, 1)
    (tmp_path / "go").touch()
    until_saved(job, 1, after=good)
    worker.interrupt("kill")
    assert [path.name for path in job.result().extract("result").iterdir()] == ["good"]
    # It is tried a third time while a worker of an earlier test counts as online.
    assert job.info()["attempt"] in (4, 5) and any("was given up" in line for line in job.logs())
    cli("job", "result", job.id, "--saved", "--given-up", "--output-dir", "bad")
    assert sorted(path.name for path in Path("bad").iterdir()) == ["good", "half"]


def six_files(devnet, ciro, worker, tmp_path, size):
    """One of six files changes three times, with a stop before the last. Returns the job and its most bytes."""
    script = f"""cd $2; write() {{ head -c {size} /dev/urandom >../next && mv ../next $1; }}
        for n in 1 2 3 4 5 6; do [ -e $n ] || write $n; done; touch ready
        for n in 1 2 3; do
            until [ -e {tmp_path}/go-$n ]; do sleep 0.1; done
            [ -e {tmp_path}/did-$n ] || {{ rm 4; write 4; touch {tmp_path}/did-$n; }}
        done; sha256sum 1 2 3 4 5 6 >{tmp_path}/sums"""
    job, most = submit(ciro, script, timeout_secs=3600), 0

    def until_whole(after):
        nonlocal most
        deadline = time.monotonic() + 900
        while (saved := job.info().get("saved", {"size": 0})) == after or saved["size"] < 6 * size:
            assert time.monotonic() < deadline, job.info()
            most = max(most, worker.bytes_on_disk())
            time.sleep(0.1)
        return saved

    saved = until_whole(None)
    for change in (1, 2):
        before = metric(devnet, "ciro_job_checkpoint_bytes_total")
        (tmp_path / f"go-{change}").touch()
        saved = until_whole(saved)
        sent = metric(devnet, "ciro_job_checkpoint_bytes_total") - before
        print(f"save {change} sent {sent / saved['size']:.3f} of {saved['size']} bytes")
        assert size <= sent <= size * 1.1
        if change == 1:
            worker.interrupt("stop")
    (tmp_path / "go-3").touch()
    while job.info()["state"] != "completed":
        most = max(most, worker.bytes_on_disk())
    return job, most


def check_final_outputs(job, cli, tmp_path):
    assert "job result --saved" in cli("job", "result", job.id, "--output-dir", "result").stderr
    assert Path("result", job.id, "ciro-left-out.txt").exists()
    cli("job", "result", job.id, "--saved", "--output-dir", "all")
    subprocess.run(["sha256sum", "--check", "--quiet", tmp_path / "sums"], cwd="all", check=True)


@pytest.mark.long
def test_a_large_checkpoint_travels_in_parts_and_has_what_the_result_lacks(devnet, ciro, worker, cli, tmp_path):
    job, _ = six_files(devnet, ciro, worker, tmp_path, 700_000)
    check_final_outputs(job, cli, tmp_path)
    worker.until_it_keeps_no_checkpoint()
    saved = job.info()["saved"]
    archive = urllib.request.urlopen(f"{devnet.urls()[0]}/files/{saved['sha256']}").read()
    assert "0x" + hashlib.sha256(archive).hexdigest() == saved["sha256"]
    listed = subprocess.run(["tar", "--list"], input=archive, capture_output=True, check=True)
    assert listed.stdout.split()[1:] == b"1 2 3 4 5 6 ready".split() and not listed.stderr
    assert submit(ciro, f"cd $2; sha256sum -c {tmp_path}/sums && rm ?", resume_from=job).wait() == "completed"


@heavy
def test_heavy_3_gib_in_6_files_send_a_sixth_and_take_twice_their_size(tmp_path, cli):
    with running(tmp_path / "net", 1) as devnet, Client(devnet.urls()) as ciro:
        with started(devnet, tmp_path / "worker") as worker:
            job, most = six_files(devnet, ciro, worker, tmp_path, 512 * MIB)
        print(f"the worker's disk held {most / 3072 / MIB:.3f} times the outputs")
        assert most <= 2.01 * 3072 * MIB
        check_final_outputs(job, lambda *words: cli(*words, node=devnet.urls()[0]), tmp_path)
    subprocess.run(["rm", "-r", tmp_path / "net", tmp_path / "worker", "all", "result"], check=True)


@pytest.mark.long
def test_a_worker_that_is_lost_30_times_saves_each_time_into_a_store_for_four_checkpoints(tmp_path, monkeypatch):
    monkeypatch.setenv("CIRO__FILES__STORE_MB", "8")
    script = f"head -c {2 * MIB - 8192} /dev/urandom >next; mv next $2/model; sleep 600"
    with running(tmp_path / "net", 1) as devnet, Client(devnet.urls()) as ciro:
        job = submit(ciro, script, retry={"max_attempts": 1})
        with started(devnet, tmp_path / "worker") as worker:
            for attempt in range(1, 31):
                assert until_saved(job, attempt)["attempt"] == attempt
                worker.interrupt("kill")
        assert metric(devnet, 'ciro_job_checkpoints_total{outcome="failed"}') == 0
        assert metric(devnet, "ciro_files_limit_bytes") == 8 * MIB


def test_a_failed_save_is_shown_with_its_cause_and_its_fix(devnet, ciro, worker, cli):
    job = submit(ciro, f"head -c {20 * MIB} /dev/urandom >next; mv next $2/model; sleep 600")
    assert "files.store_mb" in until(lambda: job.info().get("save_failure"))["detail"]
    assert "files.store_mb" in job.explain()["detail"] and job.info()["state"] == "running"
    assert "files.store_mb" in cli("job", "wait", job.id, "--wait-timeout", "1s", code=None).stderr
    assert "files.store_mb" in cli("job", "result", job.id, "--saved", code=4).stderr
    assert metric(devnet, 'ciro_job_checkpoints_total{outcome="failed"}') > 0
    job.cancel()


@pytest.mark.long
def test_a_worker_hands_a_long_job_back_when_its_hours_end_and_is_paid(devnet, ciro, tmp_path):
    now = datetime.datetime.now()
    hours = f"{now - datetime.timedelta(hours=1):%H:%M}-{now + datetime.timedelta(seconds=80):%H:%M}"
    job = submit(ciro, COUNTER.format(end=tmp_path / "end"), timeout_secs=3600, retry={"max_attempts": 1})
    with started(devnet, tmp_path / "nights", more=f'hours = ["{hours}"]\nhand_back_after_hours = true'):
        until_saved(job, 1)
        first = job.info()["worker_id"]
        until(lambda: job.info()["state"] == "pending")
        (tmp_path / "end").touch()
        with started(devnet, tmp_path / "days"):
            job.result()
        health = json.load(urllib.request.urlopen(f"{devnet.urls()[0]}/workers/{first}/health"))
        assert health["reputation"]["changes"] == []
    assert any(share["worker_id"] == first and int(share["owed"]) > 10_000 for share in job.info()["shares"])


@pytest.mark.long
def test_a_backup_has_the_checkpoints_that_it_lists_although_the_job_saves_on(tmp_path, monkeypatch):
    monkeypatch.setenv("CIRO__BACKUP__MAX_MB_PER_SEC", "1")
    monkeypatch.setenv("CIRO__FILES__DELETE_AFTER_SECS", "4")
    script = f"while head -c {4 * MIB} /dev/urandom >next; do mv next $2/model; sleep 0.5; done"
    with running(tmp_path / "net", 1) as devnet, Client(devnet.urls()) as ciro, started(devnet, tmp_path / "worker"):
        job = submit(ciro, script)
        until_saved(job, 1, after=until_saved(job, 1, after=until_saved(job, 1)))
        devnet.administer("cluster", "backup", "--with-files", "backup")
        assert Path("backup").stat().st_size > 12 * MIB


def test_an_update_keeps_a_job_that_was_resumed_and_warns_before_it_starts_one_again(cli, ciro, worker, tmp_path):
    Path("in").mkdir()
    for name in "ab":
        Path("in", name).write_text(f"echo {name} >>$2/log; [ -e {tmp_path}/end ] || exec sleep 60")
    options = ["--type", "train", "in", "--tag", tmp_path.name, "--save-every", "1s", "--update", "--wait"]
    failed = json.loads(cli("--json", "job", "submit", *options, "--timeout", "3", code=5).stdout)["jobs"][0]["job"]
    Path("end").touch()
    cli("job", "submit", "--resume-from", failed["id"], "in/a", "--timeout", "60", "--wait")
    said = cli("job", "submit", *options).stderr
    assert "1 of 2 inputs will run" in said and "start from the beginning" in said
    cli("job", "result", "--tag", tmp_path.name, "--output-dir", "out")
    # An early failure is repeated once while the killed worker of an earlier test still counts as online.
    assert [Path("out", name, "log").read_text() for name in "ab"] == ["a\n" * (failed["attempt"] + 1), "b\n"]
    said = cli("job", "submit", *options, "--resume-from", failed["id"]).stderr
    assert "all 2 inputs start from this one checkpoint" in said


def test_the_owner_is_told_if_a_job_is_handed_back_without_its_checkpoint(ciro, devnet, tmp_path):
    with started(devnet, tmp_path / "worker") as worker:
        job = submit(ciro, f"head -c {20 * MIB} /dev/urandom >$2/large; touch {tmp_path}/ran; sleep 60", save_every=600)
        until((tmp_path / "ran").exists)
        paused = subprocess.run([*worker.command, "pause", "--now"], capture_output=True, text=True)
        job.cancel()
    assert paused.returncode == 1 and "the last checkpoint of 1 job was not stored" in paused.stderr


@pytest.mark.long
def test_a_job_that_is_resumed_right_after_its_cancel_has_its_last_steps(cli, ciro, worker, tmp_path):
    script = f"[ ! -e $2/log ] || exit 0; echo step >$2/log; touch {tmp_path}/ran; exec sleep 60"
    job = submit(ciro, script, save_every=600)
    until((tmp_path / "ran").exists)
    job.cancel()
    assert "warning" not in cli("job", "submit", "--resume-from", job.id, "--payload", script, "--wait").stderr


def test_a_new_worker_refuses_a_directory_whose_files_it_would_delete(devnet, tmp_path):
    Path("work").mkdir()
    Path("work/thesis").touch()
    command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-worker"), "--noop", "--data-dir", tmp_path]
    command.append(f"--coordinator={devnet.p2p_addresses()[0]}")
    said = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert "would delete them" in said.stderr and Path("work/thesis").exists()
