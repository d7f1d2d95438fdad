"""A drawn week of updates gives the outputs of a new batch or names the cause, and pays for no work twice.

`batch_steps.py` draws the weeks, `batch_model.py` says what is right, and `batch_user.py` compares the two.
"""

import os
import random
import shlex
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from batch_steps import draw
from batch_user import SETTINGS, User
from conftest import running

WEEKS_AT_ONCE = 5
# This is about half of a week's time, so that weeks have both old jobs that can be used and jobs that are gone.
RETENTION_SECS = 15


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    settings = SETTINGS | {"CIRO__JOBS__RETENTION_SECS": str(RETENTION_SECS)}
    with running(tmp_path_factory.mktemp("weeks"), 1, "--workers", 2, **settings) as devnet:
        yield devnet


def live(devnet, seed, steps):
    """Returns the counts of what has happened, and the report of a fault if there is one."""
    user = User(devnet, Path.cwd() / f"week{seed}")
    try:
        for step in steps:
            user.take(step)
    except Exception as fault:
        lines = [f"CIRO_TEST_SEED={seed}: {fault!r}", *user.diary]
        if last := user.last:
            lines += [f"{shlex.join(map(str, last.args[3:]))} has exited with {last.returncode}", last.stderr]
        return user.counts, "\n  ".join(lines)
    finally:
        user.leave()
    return user.counts, None


def check(devnet, seeds):
    with ThreadPoolExecutor(WEEKS_AT_ONCE) as pool:
        weeks = list(pool.map(lambda seed: live(devnet, seed, draw(seed)), seeds))
    counts = sum((counts for counts, _ in weeks), Counter())
    print(f"{len(weeks)} weeks:", ", ".join(f"{count} {what}" for what, count in sorted(counts.items())))
    if faults := [fault for _, fault in weeks if fault]:
        pytest.fail("\n\n".join([f"{len(faults)} of {len(weeks)} weeks have a fault", *faults]), pytrace=False)
    assert all(counts[what] for what in ["jobs used again", "interruptions", "refusals", "whole results"]), counts


@pytest.mark.long
def test_drawn_weeks_give_the_outputs_of_a_new_batch_or_the_cause(devnet):
    check(devnet, range(1, 6))


@pytest.mark.long
def test_weeks_from_new_seeds_give_the_outputs_of_a_new_batch_or_the_cause(devnet):
    first = int(os.environ.get("CIRO_TEST_SEED") or random.randrange(6, 1 << 32))
    print(f"CIRO_TEST_SEED={first}")
    check(devnet, range(first, first + int(os.environ.get("CIRO_TEST_WEEKS", 50))))
