"""`ciro run` and `ciro ps` in a lab whose GPUs are all in use. nvidia-smi is a script."""

import json
import re

import pytest
from conftest import PYTHON_IMAGE, until
from gpu_lab import gpu_lab
from run_user import TRAINER

pytestmark = pytest.mark.skipif(bool(PYTHON_IMAGE), reason="a container cannot use these GPUs")


@pytest.fixture
def people(tmp_path):
    with gpu_lab(tmp_path, CIRO__SCHEDULER__PREEMPT_AFTER_SECS="1") as lab:
        lab.pc("attic", price=1_000_000)
        users = lab.user("alice"), lab.user("bob")
        for user in users:
            user.write({"train.py": TRAINER})
        yield users


@pytest.mark.long
def test_a_person_sees_who_has_the_gpu_and_a_preempted_run_continues(people):
    alice, bob = people
    lab = alice.devnet
    lab.administer("share", "set", "alice", "--gpus", "0")
    refused = alice.run("--gpus", "1", "python", "train.py", code=125)
    assert "the run needs 1 GPU, and you have a limit of 0 GPUs" in refused.stderr
    assert json.loads(lab.administer("--json", "file", "list"))["files"] == []

    # The balance pays for one timeout, and not for a second one beside what the first attempt is owed.
    lab.administer("balance", "bind", "alice", "--max-price", "10000000")
    lab.administer("balance", "set", "alice", "100000")
    lab.administer("share", "set", "alice", "--gpus", "1")
    with alice.running("--gpus", "1", "--preemptible", "--timeout", "359s", "python", "train.py") as sweep:
        until(lambda: "epoch 1" in sweep.shown())
        with bob.running("--gpus", "1", "--priority", "7", "python", "train.py") as thesis:
            waits = f"{bob.name} waits: the only GPU is in use, and this job is next"
            until(lambda: waits in thesis.shown())
            assert json.loads(lab.administer("--json", "job", "get", bob.name))["priority"] == 7
            lab.administer("share", "public")
            listed = bob("ps")
            assert re.search(rf"{bob.name} +nets +waiting: workers are busy", listed.stdout)
            assert re.search("attic +online +1 +1 +0 +NVIDIA L4", listed.stderr)
            assert waits in listed.stderr
            assert "GPUs of others: alice 1" in listed.stderr
            own = alice("ps").stderr
            assert "1 GPU and 0.2 CPUs preemptible), and your limit is 1 GPU" in own
            assert sum(map(int, re.search(r"(\d+) available, (\d+) reserved, (\d+) spent", own).groups())) == 100000

            lab.administer("share", "set", "alice", "--gpus", "0")
            until(lambda: f"{alice.name} waits to continue" in sweep.shown())
            listed = alice("ps")
            assert re.search(rf"{alice.name} +nets +waiting to continue: workers are busy", listed.stdout)
            assert f"{alice.name} was preempted" in listed.stderr
            bob("cancel", bob.name)
        until(lambda: re.search("continues from its last save on attic .*\n.*\nfrom epoch [1-9]", sweep.shown()))
        assert "preempted to make room for another job" in sweep.shown()
        alice("cancel", alice.name)
