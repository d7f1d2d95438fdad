"""Drawn lines give the result of a local shell, or exit code 125 and no change. `shell_lines.py` has the grammar."""

import os
import random
import shutil
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from shell_lines import EXPORTED, Case, draw
from shell_twins import REFUSED, observe, plant, problems, snapshot
from test_shell import environment

PROMISES = pytest.mark.parametrize("whole_tree", [True, False], ids=["whole_tree", "spelled_out"])
# Shortening a line takes more runs, so only the first failures are shortened and shown.
FAILURES_SHOWN = 10


@dataclass(frozen=True)
class Trial:
    case: Case
    verdict: str  # equal, refused, silent (it differs, with exit code 0) or wrong
    problems: list
    stderr: str

    def __str__(self):
        return "\n  ".join([f"{self.verdict}: {self.case}", *self.problems, f"standard error: {self.stderr!r}"])


def compare(env, case):
    directory = Path(tempfile.mkdtemp(dir="."))
    for side in ["local", "remote"]:
        plant(directory / side, case.tree)
    before = snapshot(directory / "remote")
    local = observe(["sh", "-c", case.line], directory / "local", env, case.stdin, case.umask)
    remote = observe(["ciro-sh", *case.options, "-c", case.line], directory / "remote", env, case.stdin, case.umask)

    found = problems(before, local, remote)
    if "--stdin" not in case.options and remote.unread != case.stdin.data:
        found.append("standard input was read without --stdin")
    if sorted(os.listdir(directory)) != ["local", "remote"]:
        found.append(f"a file was written beside the tree: {os.listdir(directory)}")
    if found:
        return Trial(case, "silent" if remote.code == 0 else "wrong", found, remote.stderr)
    shutil.rmtree(directory)
    return Trial(case, "refused" if remote.code == REFUSED else "equal", [], remote.stderr)


def shortest(env, trial):
    """Drops clauses as long as the line still fails."""
    clauses = trial.case.clauses
    for index in range(len(clauses)) if len(clauses) > 1 else []:
        shorter = compare(env, replace(trial.case, clauses=clauses[:index] + clauses[index + 1 :]))
        if shorter.problems:
            return shortest(env, shorter)
    return trial


def check(devnet, seeds, count, whole_tree):
    env = environment(devnet) | EXPORTED | {"LC_ALL": "C"}
    cases = [draw(f"{seed}/{number}", whole_tree) for seed in seeds for number in range(count)]
    with ThreadPoolExecutor(3) as pool:
        trials = list(pool.map(lambda case: compare(env, case), cases))
    counts = Counter(trial.verdict for trial in trials)
    print(f"seeds {seeds}, {len(trials)} lines:", *(f"{counts[it]} {it}" for it in sorted(counts)))

    failed = [trial for trial in trials if trial.problems]
    if failed:
        shown = "\n\n".join(str(shortest(env, trial)) for trial in failed[:FAILURES_SHOWN])
        pytest.fail(f"{len(failed)} of {len(trials)} lines differ\n\n{shown}", pytrace=False)
    assert counts["equal"] * 3 >= len(trials) * 2, f"too many lines are refused: {counts}"


@pytest.mark.long
@PROMISES
def test_drawn_lines_give_the_local_result_or_are_refused(devnet, whole_tree):
    check(devnet, [1, 2, 3, 4, 5], 10, whole_tree)


@pytest.mark.long
@PROMISES
def test_lines_from_a_new_seed_give_the_local_result_or_are_refused(devnet, whole_tree):
    seed = int(os.environ.get("CIRO_TEST_SEED", random.getrandbits(32)))
    print(f"CIRO_TEST_SEED={seed}")
    check(devnet, [seed], 500, whole_tree)
