"""Runs whose worker, leader or store fails. Whatever happens, the saved files arrive, and no time is paid twice."""

import signal

import pytest
from conftest import running, until
from run_user import TRAINER, User

PRICE = {"CIRO_WORKER__PRICE__PER_CPU_HOUR": "3600000", "CIRO_WORKER__WORKER__SHUTDOWN_GRACE_SECS": "0"}
pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("faults"), 3, "--workers", 2, CIRO__FILES__STORE_MB="30", **PRICE) as devnet:
        yield devnet


@pytest.fixture
def user(devnet, tmp_path):
    user = User(devnet, tmp_path)
    user.write({"train.py": TRAINER})
    yield user
    devnet("resume")


def until_model_is_saved(user, run):
    until(lambda: "epoch 3" in run.shown())
    before = user.until_saved()
    until(lambda: user.job()["saved"] != before)


def test_a_run_that_has_saved_ends_with_its_worker_and_from_continues_it(user):
    with user.running("--save-every", "1s", "python", "train.py") as run:
        until_model_is_saved(user, run)
        user.devnet.kill_and_start(user.job()["worker_id"])
        assert run.wait() == 125
    files = user.fetched()
    job, epoch = user.job(), int(files.get("ciro-earlier/model.txt", files["model.txt"]))
    assert job["attempt"] == 1 and len(job["shares"]) == 1 and epoch >= 3
    for text in [
        "has lost its worker",
        "may be incomplete",
        f"--from {user.name}",
        f"cost {job['owed']}",
    ]:
        assert text in run.shown()
    done = user.run("--from", user.name, f"EPOCHS={epoch + 1}", "python", "train.py")
    assert done.stdout == f"from epoch {epoch}\nepoch {epoch + 1}\n"


def test_a_resumable_run_continues_by_itself_and_says_so(user):
    with user.running("--resumable", "--save-every", "1s", "python", "train.py") as run:
        until_model_is_saved(user, run)
        user.devnet.kill_and_start(user.job()["worker_id"])
        until(lambda: run.shown().count("from epoch") == 2)
        assert int(user.job()["earlier_attempts_owed"]) > 0
        run.send_signal(signal.SIGINT)
        assert run.wait() == 130
    assert run.shown().count("from epoch 0") == 1 and "continues from its last save" in run.shown()
    assert "that was attempt 2" in run.shown()
    assert (user.directory() / "ciro-output.log").read_text().count("from epoch") == 2
    assert f"this is attempt 2; after `ciro fetch {user.name}`, ciro-output.log" in user("logs").stderr


def test_a_run_that_has_saved_nothing_starts_again_for_free(user):
    with user.running("EPOCHS=30", "python", "train.py") as run:
        until(lambda: "epoch 1" in run.shown())
        user.devnet.kill_and_start(user.job()["worker_id"])
        assert run.wait() == 0
    assert "starts again" in run.shown() and user.fetched() == {"model.txt": "30"} and len(user.job()["shares"]) == 1


def test_the_death_of_the_leader_loses_and_repeats_no_line(user):
    leader = next(node["api"] for node in user.devnet.nodes() if node["role"] == "leader")
    user.env["CIRO_NODE"] = f"{leader},{user.env['CIRO_NODE']}"
    with user.running("--save-every", "1s", "EPOCHS=60", "python", "train.py") as run:
        until(lambda: "epoch 3" in run.shown())
        user.devnet("kill-leader")
        assert run.wait() == 0
    printed = [line for line in run.shown().splitlines() if line.startswith("epoch")]
    assert printed == [f"epoch {number}" for number in range(1, 61)]
    assert user.fetched() == {"model.txt": "60"} and user.job()["attempt"] == 1


@pytest.mark.parametrize("code", [0, 1])
def test_files_that_the_store_cannot_take_come_from_the_worker(user, code):
    said = user.run("sh", "-c", f"head -c 40000000 /dev/urandom >model; exit {code}", code=code).stderr
    assert len(user.fetched()["model"]) == 40_000_000 and "so this worker keeps it" in said


def test_a_fetch_says_that_it_waits_for_a_worker_that_is_off(user):
    user.run("--detach", "sh", "-c", "head -c 40000000 /dev/urandom >model")
    until(lambda: user.job()["finished_at"])
    for worker in ("w1", "w2"):
        user.devnet("kill", worker)
    with user.started("fetch", user.name, "--into", user.home / "again") as fetch:
        until(lambda: "for the worker with the output" in fetch.shown())
        user.devnet("resume")
        assert fetch.wait() == 0
    assert (user.home / "again/model").stat().st_size == 40_000_000 and fetch.shown().count("waiting") == 1


def test_missing_files_make_the_exit_code_nonzero(user):
    said = user.run(
        "sh", "-c", "d=$(printf %0250d 0); mkdir -p $d/$d/$d/$d/$d; echo >$d/$d/$d/$d/$d/f", code=125
    ).stderr
    assert "the worker has left out" in said
