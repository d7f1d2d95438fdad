"""The ways in which a run's only copy was lost, each with its right result. `test_keep_drawn` combines them."""

import json
import os
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest
from conftest import PYTHON_IMAGE, until
from small_lab import MIB, PRICE_PER_SECOND, small_lab

RUNNER = Path(__file__).parents[1] / "src/ciro/_runs/on_worker"
# It saves "early", and waits until the test lets it continue.
EARLY = "echo early >model; until [ -e go ]; do sleep 0.1; done; rm go"
long = pytest.mark.long
on_host = pytest.mark.skipif(bool(PYTHON_IMAGE), reason="the limits of a container differ")


def model_of(mebibytes):
    return f"head -c {int(mebibytes * MIB)} /dev/urandom >model"


@pytest.fixture(scope="module")
def shared_lab(tmp_path_factory):
    with small_lab(tmp_path_factory.mktemp("lab")) as lab:
        yield lab


@pytest.fixture
def lab(shared_lab):
    shared_lab.until_worker_takes_jobs()
    shared_lab.worker.until_it_has_room()
    yield shared_lab
    for disk in (shared_lab.worker_disk, shared_lab.laptop_disk):
        disk.clear()
    shared_lab.devnet("resume")
    shared_lab.worker.start()
    shared_lab.empty_store()
    for run in json.loads(shared_lab.command("--json", "file", "runs"))["runs"]:
        shared_lab.command("file", "remove-run", "--yes", run["id"])
    until(lambda: not shared_lab.worker.last_saves())


@pytest.fixture
def user(lab):
    return lab.user(f"user-{time.monotonic_ns()}")


def after_early_save(lab, user, script, *options):
    """Starts a detached run, and returns the function that lets it continue with `script` after its first save."""
    user.run("--detach", "--save-every", "1s", *options, "sh", "-c", f"{EARLY}; {script}")
    model = lab.worker.file("model")
    until(lambda: b"early\n" in saved_archive(lab, user))
    return (model.parent / "go").touch


def saved_archive(lab, user):
    path = f"/files/{user.until_saved()['sha256']}"
    request = urllib.request.Request(lab.devnet.urls()[0] + path)
    request.add_header("Authorization", f"Bearer {user.env['CIRO_TOKEN']}")
    with urllib.request.urlopen(request) as answer:
        return answer.read()


def until_ended(user):
    return until(lambda: (job := user.job())["finished_at"] and job)


def size_of_model(user):
    return (user.directory() / "model").stat().st_size


@pytest.mark.parametrize("end", ["kill -SEGV $$", pytest.param("exit 141", marks=long)])
def test_a_crash_returns_both_versions_and_from_takes_the_whole_one(lab, user, end):
    after_early_save(lab, user, f"echo final >model; echo last line; {end}")()
    until_ended(user)
    said = user("fetch", user.name).stderr
    assert user.fetched() == {"model": "final\n", "ciro-earlier/model": "early\n"}
    assert "ciro-earlier/ has" in said and "last line" in (user.directory() / "ciro-output.log").read_text()
    assert user.run("--from", user.name, "cat", "model").stdout == "early\n"


@long
def test_an_error_in_the_middle_of_a_write_keeps_the_whole_version(lab, user):
    after_early_save(lab, user, "echo new >log; : >model; exit 1")()
    until_ended(user)
    user("fetch", user.name)
    assert user.fetched() == {"model": "", "log": "new\n", "ciro-earlier/model": "early\n"}
    assert user.run("--from", user.name, "cat", "model", "log").stdout == "early\nnew\n"


@long
def test_a_crash_that_a_pipe_hides_keeps_the_whole_version_and_an_idle_helper_nothing_back(lab, user):
    after_early_save(lab, user, "sleep 600 3>database & sh -c ': >model; kill -KILL $$' | cat; echo done >end")()
    assert until_ended(user)["state"] == "completed"
    assert "has shrunk" in user("fetch", user.name).stderr
    assert user.fetched() == {"model": "", "database": "", "end": "done\n", "ciro-earlier/model": "early\n"}
    assert user.run("--from", user.name, "cat", "end").stdout == "done\n"


def test_fetched_files_keep_the_order_of_their_times_also_for_from_after_rm(user):
    user.run("sh", "-c", "for n in 9 10 2; do echo >epoch$n; sleep 0.02; done; echo own >ciro-output.log")
    first = user.name
    assert [it.name for it in sorted(user.directory().glob("epoch*"), key=os.path.getmtime)][1:] == [
        "epoch10",
        "epoch2",
    ]
    assert user.fetched()["ciro-parent/project/ciro-output.log"] == "own\n"
    user("rm", first)
    assert user.run("--from", first, "sh", "-c", "ls -t epoch*").stdout.split() == ["epoch2", "epoch10", "epoch9"]


@long
def test_rm_refuses_a_run_whose_newest_files_have_come_after_the_fetch(lab, user):
    go = after_early_save(lab, user, "echo final >model")
    user("fetch", user.name)
    go()
    until_ended(user)
    assert "your last fetch did not get" in user("rm", user.name, code=125).stderr
    assert "your copy stays" not in user("rm", "--yes", user.name).stderr


@long
def test_what_a_handler_has_saved_comes_back_although_it_exits_with_130(lab, user):
    handler = "trap 'exec 3>&-; echo epoch 4 >model; exit 130' INT"
    after_early_save(lab, user, f"{handler}; exec 3>model; touch rewriting; while :; do sleep 0.1; done")()
    lab.worker.file("rewriting")
    user("cancel", user.name)
    user("fetch", user.name)
    assert user.fetched() == {"model": "epoch 4\n", "rewriting": "", "ciro-earlier/model": "early\n"}


@long
@on_host
def test_no_periodic_save_follows_the_death_of_the_command(lab, user):
    script = "echo $PPID >runner; kill -STOP $PPID; printf half >model; kill -KILL $$"
    after_early_save(lab, user, script)()
    runner = int(until(lab.worker.file("runner").read_text))
    time.sleep(3)
    subprocess.run(["kill", "-CONT", str(runner)], check=True)
    until_ended(user)
    user("fetch", user.name)
    assert (user.fetched()["model"], user.fetched()["ciro-earlier/model"]) == ("half", "early\n")


@long
def test_a_kept_save_is_named_outlasts_restarts_and_is_stored_when_there_is_room(lab, user):
    lab.store_for_others(30)
    user.run("--detach", "sh", "-c", model_of(12))
    assert until_ended(user)["state"] == "completed"
    assert f"only pc has the last save of {user.name}" in user("ps").stderr
    assert f"{user.name} on pc" in lab.health_of_files()
    assert f"lacks the last save of {user.name} on pc" in lab.command("cluster", "backup", lab.directory / user.name)
    assert user.name in lab.worker.order("status") and "remove-save" in lab.worker.order("status")
    assert "only this worker has the last save of 1 run" in lab.worker.order("stop", "--when-idle")
    lab.worker.process.wait()
    lab.worker.start()
    until(lambda: lab.worker.log.read_text().count("so this worker keeps it") >= 2)
    lab.empty_store()
    until(lambda: not lab.worker.last_saves())
    assert user.job()["saved"]["final"] and user.name not in lab.health_of_files()
    lab.worker.stop()
    user("fetch", user.name)
    assert size_of_model(user) == 12 * MIB


@long
def test_a_second_fetch_replaces_nothing_by_an_older_version_and_names_what_is_gone(lab, user):
    go = after_early_save(lab, user, f"{model_of(12)}; exit 1")
    lab.store_for_others(30)
    go()
    until_ended(user)
    user("fetch", user.name)
    until(lambda: not lab.worker.last_saves())
    user("fetch", user.name)
    assert size_of_model(user) == 12 * MIB
    said = user("fetch", user.name, "--into", user.home / "again", code=125).stderr
    assert "is gone from pc, because its client has fetched it" in said


@long
@on_host
def test_kept_saves_above_a_quarter_of_the_disk_refuse_their_client_until_the_owner_removes_one(lab, user):
    user.run("--detach", "sh", "-c", model_of(41))
    first, job = user.name, until_ended(user)
    lab.user("neighbour").run("true")
    with user.running("true") as run:
        until(lambda: "take a quarter of this worker's disk" in run.shown())
        assert "the only copy" in lab.worker.order("remove-save", job["id"], code=2) and lab.worker.last_saves()
        lab.worker.order("remove-save", job["id"], "--yes")
        assert run.wait(timeout=120) == 0
    said = user("fetch", first, code=125).stderr
    assert "the worker's owner has removed it" in said and "written no file" not in said


@long
def test_a_fetch_that_fails_leaves_the_run_unfetched(lab, user):
    user.run("--detach", "sh", "-c", model_of(6))
    until_ended(user)
    lab.laptop_disk.fill(leaving=9 * MIB)
    assert "No space left" in user("fetch", user.name, code=125).stderr
    lab.fill_store()
    assert user.job()["files_fetched"] is False and f"not fetched: {user.name}" in user("ps").stderr
    lab.laptop_disk.clear()
    user("fetch", user.name)
    assert size_of_model(user) == 6 * MIB and user.job()["files_fetched"]


def test_more_than_a_quarter_of_the_store_refuses_the_next_run_until_rm(lab, user):
    user.run("--detach", "sh", "-c", model_of(11))
    large = until_ended(user)["name"]
    said = user.run("true", code=125).stderr
    assert f"the largest: {large} (12 MiB)" in said and "ciro rm" in said and "uploading" not in said
    user("rm", large)
    assert "given up" in user("fetch", large, code=125).stderr
    user.run("true")


@long
def test_an_administrator_is_told_of_a_store_full_of_runs_and_sees_what_a_removal_loses(lab):
    for name in ("cy", "dan"):
        user = lab.user(name)
        user.run("--detach", "sh", "-c", model_of(16))
        until_ended(user)
    lab.command("uninvite", "dan", "--yes")
    until(lambda: "unfetched runs take 32 of 40 MiB" in lab.health_of_files())
    assert f"dan has not fetched {user.name}" in lab.command("file", "remove-run", user.name, code=2)
    assert user.name in lab.command("file", "runs")
    lab.command("file", "remove-run", user.name, "--yes")
    assert user.name not in lab.command("file", "runs") and "unfetched" not in lab.health_of_files()


@long
def test_files_that_are_gone_are_called_gone(lab, user):
    user.run("sh", "-c", model_of(1))
    lab.command("file", "remove", user.job()["saved"]["sha256"], CIRO_TOKEN=user.env["CIRO_TOKEN"])
    said = user("fetch", user.name, "--into", user.home / "again", code=125).stderr
    assert "are gone" in said and "written no" not in said and "too large" not in said


@long
@on_host
def test_a_save_without_room_is_skipped_and_ends_no_run(lab, user):
    go = after_early_save(lab, user, f"{model_of(4)}; touch large; {EARLY.partition('; ')[2]}; cp model copy")
    lab.worker_disk.fill(leaving=9 * MIB)
    go()
    until(lambda: "save_failure" in user.job())
    assert "has skipped a save" in user("ps").stderr and "no room for a copy" in user("logs", user.name).stderr
    go()
    assert until_ended(user)["state"] == "completed" and user.job()["attempt"] == 1
    user("fetch", user.name)
    assert (user.directory() / "copy").stat().st_size == 4 * MIB


@long
@on_host
def test_the_copy_of_a_save_does_not_count_against_the_limit_and_from_is_refused_at_once(tmp_path):
    with small_lab(tmp_path, CIRO_WORKER__LIMITS__DISK_MB="8") as lab:
        user = lab.user()
        user.run("--no-packages", "--save-every", "1s", "sh", "-c", f"{model_of(4.4)}; sleep 9")
        assert size_of_model(user) == int(4.4 * MIB)
        said = user.run("--no-packages", "--from", user.name, "true", code=125).stderr
        assert "no worker has room for the files of --from" in said


@long
@on_host
@pytest.mark.parametrize("mebibytes", [20, 33])
def test_a_success_on_a_nearly_full_disk_comes_back(lab, user, mebibytes):
    with user.running("sh", "-c", f"{model_of(mebibytes)}; cp /bin/sh small; {EARLY.replace('model', 'ready')}") as run:
        ready = lab.worker.file("ready")
        lab.worker_disk.fill(leaving=64 << 10)
        (ready.parent / "go").touch()
        assert run.wait(timeout=120) == 0
    assert size_of_model(user) == mebibytes * MIB and user.job()["attempt"] == 1


@long
def test_a_cancel_after_a_success_that_the_cluster_has_not_heard_of_returns_the_final_files(lab, user):
    go = after_early_save(lab, user, "echo final >model")
    lab.devnet("pause", 1)
    go()
    until(lab.worker.last_saves)
    lab.worker.process.send_signal(signal.SIGSTOP)
    lab.devnet("resume")
    lab.command("job", "cancel", user.job()["id"])
    lab.worker.start()
    user("fetch", user.name)
    assert user.fetched() == {"model": "final\n"}


@long
def test_a_worker_that_is_killed_in_its_last_upload_completes_the_run_and_is_not_paid_for_the_wait(lab, user):
    go = after_early_save(lab, user, model_of(3))
    lab.devnet("pause", 1)
    go()
    record = until(lab.worker.last_saves)[0].with_name("record.json")
    used_ms = until(lambda: json.loads(record.read_text())["end"]["used_ms"])
    time.sleep(3)
    lab.worker.kill()
    lab.devnet("resume")
    lab.worker.start()
    job = until_ended(user)
    assert (job["state"], job["attempt"]) == ("completed", 1)
    assert int(job["owed"]) <= PRICE_PER_SECOND * (used_ms / 1000 + 0.5)
    user("fetch", user.name)
    assert size_of_model(user) == 3 * MIB and "ciro-earlier/model" not in user.fetched()


@long
@on_host
def test_above_the_limit_of_files_the_largest_are_kept(tmp_path):
    frames = "for n in range(100_500): open(f'frame_{n}.png', 'w').close()"
    with small_lab(tmp_path, store_mb=200, disk_mb=(256, 1024, 1024)) as lab:
        user = lab.user()
        script = f'python -c "{frames}"; echo weights >model.pt; mkdir runs; touch runs/events'
        said = user.run("--no-packages", "sh", "-c", script, code=125).stderr
        assert (user.directory() / "model.pt").read_text() == "weights\n" and (
            user.directory() / "runs/events"
        ).exists()
        assert "too many files, so the largest were kept" in said and "open for writing" not in said


@long
def test_a_run_waits_for_processes_that_its_command_has_left(user):
    work = "import time; [time.sleep(1) or open('model', 'w').write(str(n)) for n in range(8)]"
    said = user.run("sh", "-c", f'python -c "{work}" &').stderr
    assert user.fetched() == {"model": "7"} and "waiting up to 5 minutes for python" in said


def test_processes_that_work_for_too_long_are_stopped_as_at_a_cancel(tmp_path):
    (tmp_path / "outputs").mkdir()
    plan = {"command": ["sh", "-c", "(trap 'echo saved >model; exit' TERM; while :; do :; done) &"]}
    plan |= {"terminal": None, "merges_streams": True, "parts": []}
    program = f"""if True:
        import os
        from _ciro_run import process
        process._WORK_SECS = 1
        variables = {{**os.environ, "CIRO_RUNNER_PID": str(os.getpid())}}
        print(process.run({plan!r}, "outputs", variables, os.path.abspath("outputs"), 0, ".ciro-command"))
    """
    said = subprocess.check_output([sys.executable, "-B", "-c", program], env={"PYTHONPATH": RUNNER}, text=True)
    assert "exit_code=125" in said and "`wait`" in said
    assert (tmp_path / "outputs/model").read_text() == "saved\n" and (tmp_path / ".ciro-command").is_symlink()
