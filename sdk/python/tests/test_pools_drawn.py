"""Drawn calls of an executor give what a process pool gives, or an error names what the workers lack."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path

import drawn_calls
import pytest
from conftest import running_apart


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running_apart(tmp_path_factory.mktemp("apart")) as devnet:
        yield devnet


def run(devnet, seed, count):
    print(f"CIRO_TEST_SEED={seed}")
    drawn = drawn_calls.write_project(seed, count)
    path = os.pathsep.join([str(Path(__file__).parent), os.environ.get("PYTHONPATH", "")])
    env = {**os.environ, "CIRO_NODE": devnet.urls()[0], "PYTHONPATH": path, "COLUMNS": "80"}
    found = json.loads(subprocess.check_output([sys.executable, "main.py"], env=env, timeout=3000))
    faults = [
        (fault, it, outcome) for it, outcome in zip(drawn, found, strict=True) if (fault := fault_of(it, outcome))
    ]
    print(*faults, sep="\n")
    print(sum("error" in it for it in found), "of", count, "have an error, and", len(faults), "are faults")
    assert not faults
    return found


def fault_of(drawn, outcome):
    if "error" in outcome:
        return None if drawn["words"] and all(word in outcome["error"] for word in drawn["words"]) else "needless error"
    if outcome["shared"]:
        return "two executors have shared a process"
    return "differs" if outcome["remote"] != outcome["local"] else outcome["warnings"] and "needless warning"


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
def test_no_drawn_sequence_differs_in_silence(devnet, seed):
    run(devnet, seed, 4)


@pytest.mark.long
def test_no_sequence_of_a_new_seed_differs_in_silence(devnet):
    found = run(devnet, int(os.environ.get("CIRO_TEST_SEED") or random.getrandbits(32)), 200)
    assert sum(it["processes"] for it in found) < 0.8 * sum(it["calls"] for it in found), "calls share processes"
