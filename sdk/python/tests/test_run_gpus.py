"""Choosing a GPU, waiting for one, and seeing its use, in a lab whose nvidia-smi is a script."""

import json
import os
import re

import pytest
from conftest import PYTHON_IMAGE, until
from gpu_lab import gpu_lab

pytestmark = pytest.mark.skipif(bool(PYTHON_IMAGE), reason="a container cannot use these GPUs")

RUNS_OUT = "raise RuntimeError('CUDA out of memory. Tried to allocate 2.00 GiB')"


@pytest.fixture
def lab(tmp_path):
    # A round ends when all workers have answered. On a busy machine, the cheapest one may miss the usual window.
    with gpu_lab(tmp_path, CIRO__SCHEDULER__WINDOW_MS="2000") as lab:
        yield lab


def detach(user, *arguments):
    return user.run("--detach", "--no-packages", *arguments).stdout.strip()


def until_running(lab, name):
    return until(lambda: (job := lab.job(name))["state"] == "running" and job)


def test_a_run_gets_the_cheapest_gpu_that_it_asks_for(lab):
    lab.pc("small", "NVIDIA GeForce RTX 3070, 8192", price=3600)
    lab.pc("middle", "NVIDIA L4, 23034", price=7200)
    lab.pc("large", "NVIDIA RTX A6000, 46068", price=14400)
    ann = lab.user("ann")
    table = ann("ps", "--workers").stdout
    assert re.search(r"middle +online +1 +0 +1 +NVIDIA L4 +22.5 GiB +GPU 7200\n", table)

    failed = ann.run("--gpus", "1", "--no-packages", "python", "-c", RUNS_OUT, code=1).stderr
    assert "runs on small (NVIDIA GeForce RTX 3070 with 8 GiB)" in failed
    assert "--gpu-memory 23g gives it a larger GPU, such as NVIDIA L4" in failed
    for cheapest_free in ("middle", "large"):
        name = detach(ann, "--gpu-memory", "24g", "sleep", "600")
        assert until_running(lab, name)["worker_name"] == cheapest_free
    for options in (["--gpu-model", "a6000"], ["--gpus", "1", "--worker", "Middle"]):
        assert lab.job(detach(ann, *options, "true"))["state"] == "pending"
    assert "runs on large\n" in ann.run("--worker", "large", "--no-packages", "echo", "1").stderr

    for options, refusal in [
        (["--gpu-memory", "80g"], "Their GPUs are: NVIDIA RTX A6000 with 45 GiB; NVIDIA L4"),
        (["--gpu-model", "A600"], "no worker for it has a GPU of the model A600"),
        (["--worker", "attic"], "The workers are large, middle, small"),
        (["--worker", "small", "--gpu-memory", "24g"], "with --worker small, no worker for it has a GPU with 24 GiB"),
        (["--gpus", "0", "--gpu-memory", "8g"], "--gpus 0 forbids"),
        (["--idle-timeout", "1m"], "the run has none"),
    ]:
        assert refusal in ann.run(*options, "true", code=125).stderr


def test_no_run_is_a_trial_of_a_dearer_pc(lab):
    lab.pc("cheap", price=3600)
    ann = lab.user("ann")
    ann.run("--gpus", "1", "--no-packages", "true")
    lab.pc("dear", price=18000)
    lab.devnet.administer("worker", "admission", "closed")
    for _ in range(3):
        assert "runs on cheap" in ann.run("--gpus", "1", "--no-packages", "true").stderr


def test_a_run_waits_for_a_pc_that_is_off_paused_or_used_by_its_owner(lab):
    pc, ann = lab.pc("attic"), lab.user("ann")
    pc.owner_trains()
    until(lambda: pc.shown()["owners_gpus"])
    name = detach(ann, "--gpu-memory", "24g", "true")
    listed = ann("ps").stderr
    assert re.search(r"for attic, whose owner has been using the GPU since [\d: -]+ \(queued since [\d: -]+\)", listed)
    assert re.search(r"attic +owner uses 1 GPU since [\d: -]+ +1 +0 +0 +NVIDIA L4", listed)

    pc.order("pause")
    until(lambda: "for attic, which its owner has paused" in ann("ps").stderr)
    pc.order("resume")
    pc.stop()
    pc.until_state("offline")
    later = ann.run("--detach", "--no-packages", "--gpus", "1", "true")
    assert "it will wait" in later.stderr
    assert "for attic, which has been offline since" in ann("ps").stderr

    # A worker that has just started takes no GPU from its owner either.
    pc.start()
    until(lambda: (shown := pc.shown())["state"] != "offline" and shown["owners_gpus"])
    assert [lab.job(it)["failures"] for it in (name, ann.name)] == [0, 0]
    until(lambda: {lab.job(it)["state"] for it in (name, ann.name)} == {"pending"})
    pc.owner_stops()
    until(lambda: {lab.job(it)["state"] for it in (name, ann.name)} == {"completed"})


def test_a_job_without_a_gpu_does_not_hide_the_owner(lab):
    pc, ann = lab.pc("attic", price=0), lab.user("ann")
    line = ["--node", lab.devnet.urls()[0], "job", "submit", "--type", "sh", "--payload", "sleep 600"]
    job = lab.devnet.cli(*line, **ann.env).strip()
    until(lambda: lab.job(job)["state"] == "running")
    pc.owner_trains()
    until(lambda: pc.shown()["owners_gpus"])
    assert lab.job(job)["state"] == "running"


def test_the_owner_gets_the_gpu_between_two_runs_and_no_run_is_taken_for_the_owner(lab):
    pc, ann = lab.pc("attic"), lab.user("ann")
    first = detach(ann, "--gpus", "1", "sleep", "600")
    until(lambda: "utilization" in lab.job(first))
    pc.write({"programs": "python, 7000", "load": "90, 7000"})
    until(lambda: lab.job(first)["utilization"]["gpu_percent"] == 90)
    second = detach(ann, "--gpus", "1", "true")
    # The CPUs and the memory are measured less often than the GPU.
    until(lambda: re.search(rf"{first} .* 90%, 6.84 GiB +0.0 +\d+ MiB", ann("ps").stdout))
    assert re.search(r"ann +1 +0.2 .* 90%", lab.devnet.administer("share", "list"))
    metrics = lab.metrics()
    assert 'ciro_client_gpus_busy_ratio{client="ann"} 0.9' in metrics
    assert re.search(r'ciro_worker_gpus_held{worker="\w+",name="attic"} 1', metrics)
    assert "90%" not in lab.user("bob")("ps").stderr
    assert not pc.shown()["owners_gpus"]

    # The program stays on the GPU when the run has ended, so it is the owner's.
    ann("cancel", first)
    until(lambda: pc.shown()["owners_gpus"])
    # The second run counts as running while the worker checks the GPU. It would complete if its command started.
    until(lambda: lab.job(second)["state"] not in ("assigned", "running"))
    assert lab.job(second)["state"] == "pending"
    pc.owner_stops()
    until(lambda: lab.job(second)["state"] == "completed")


def test_the_last_lines_tell_the_use_and_an_idle_run_ends(lab):
    pc, ann = lab.pc("attic"), lab.user("ann")
    options = ["--no-packages", "--gpus", "1", "--idle-timeout", "7s"]
    ended = ann.run(*options, "python", "use.py", pc.name, "0, 1", "600", code=124).stderr
    assert "has reached its idle timeout" in ended and "and never used any" in ended
    assert (lab.job(ann.name)["attempt"], lab.job(ann.name)["error"]["code"]) == (1, "timeout")

    used = ann.run(*options, "python", "use.py", pc.name, "60, 3072", "8").stderr
    # The mean includes the start of Python, which can take seconds on a busy machine.
    assert re.search(r"mean use: GPU [2-6]\d% busy \(peak 60%\), GPU memory up to 3 GiB, 0.\d of 0.2 CPUs", used)
    assert "never used" not in used and "it has written no file" in used
    assert json.loads((ann.directory() / "ciro-run.json").read_text())["use"]["peak_gpu_memory_mb"] == 3072


def test_runs_on_cpus_leave_room_for_a_run_with_a_gpu(lab):
    lab.pc("attic", slots=8)
    ann, half = lab.user("ann"), min(2, (cpus := len(os.sched_getaffinity(0))) / 2)
    assert "capabilities.gpu_reserve" in ann.run("--cpus", str(cpus), "true", code=125).stderr
    line = ["--cpus", str((cpus - half) / 2), "--memory", "512m", "sleep", "600"]
    sweep = [until_running(lab, detach(ann, *line))["name"] for _ in range(2)]
    sweep.append(detach(ann, *line))
    assert f"{sweep[2]} waits: no worker has room for a job without a GPU: attic keeps" in ann("ps").stderr

    started = ann("run", "--gpus", "1", "--no-packages", "true").stderr
    assert f"1 GPU, {half:g} CPU{'s' * (half != 1)}, 1 GiB (reduced to start at once)" in started
    assert [lab.job(name)["state"] for name in sweep] == ["running", "running", "pending"]


@pytest.mark.long
def test_jobs_that_reserve_nothing_leave_a_slot_and_the_owner_can_switch_that_off(lab):
    def running_of(user, count):
        line = ["--node", lab.devnet.urls()[0], "job", "submit", "--type", "sh", "--payload", "sleep 600"]
        ids = [lab.devnet.cli(*line, **user.env).strip() for _ in range(count)]
        until(lambda: sum(lab.job(it)["state"] == "running" for it in ids) >= count - 1)
        return ids

    pc, ann = lab.pc("attic", slots=3), lab.user("ann")
    waiting = running_of(ann, 3)[-1]
    assert "keeps the rest for its free GPUs" in " ".join(lab.devnet.administer("job", "explain", waiting).split())
    ann.run("--gpus", "1", "--no-packages", "true")
    pc.stop()
    pc.start(CIRO_WORKER__CAPABILITIES__GPU_RESERVE="false")
    pc.until_state("busy")


@pytest.mark.long
def test_the_cpus_and_the_shared_memory_of_forked_processes_are_measured(lab):
    lab.pc("attic")
    ann = lab.user("ann")
    forks = "import os, time; b = bytearray(b'x') * (200 << 20); os.fork(); os.fork(); time.sleep(8)"
    spins = "import time; end = time.time() + 8\nwhile time.time() < end: pass"
    used = []
    for program in (forks, spins):
        ann.run("--no-packages", "python", "-c", program)
        used.append(json.loads((ann.directory() / "ciro-run.json").read_text())["use"])
    assert 200 <= used[0]["peak_memory_mb"] < 300 and used[0]["mean_gpu_percent"] is None
    assert used[0]["mean_cpus"] < used[1]["mean_cpus"] <= 1.1
