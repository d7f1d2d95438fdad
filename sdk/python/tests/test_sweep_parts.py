"""The parts of sweeps that need no cluster."""

import argparse
import csv
import io
import json
import os
import random
import subprocess
import sys
import time

import pytest
from run_user import write

from ciro import _git
from ciro._errors import CiroError
from ciro._runs import combinations, command_line, differences, directory, results, tasks
from ciro._runs.on_worker._ciro_run import gpu_share, metrics, process, runner
from ciro._runs.run import Run
from ciro._runs.sweeps import Chosen


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("seed=1..3", ["1", "2", "3"]),
        ("seed=08..10,42", ["08", "09", "10", "42"]),
        ("x=-1..0", ["-1", "0"]),
        ("lr=0.1, 1e-3", ["0.1", "1e-3"]),
        (r"model.layers=[1\,2],../a,k=v", ["[1,2]", "../a", "k=v"]),
    ],
)
def test_values_are_kept_as_they_are_written(text, values):
    assert combinations.parse(text).values == values


@pytest.mark.parametrize(
    "text",
    [
        "seed",
        "=1",
        "a=",
        "a=1,,2",
        "a=1,1",
        "a=5..1",
        "a=0-3",
        "a=c/*.json",
        "a=0.1..0.5",
        "a=1..9..2",
        "a=1..1001",
        "a=[1,2]",
        "a=\n1\t2",
    ],
)
def test_values_that_are_probably_meant_otherwise_are_refused(text):
    with pytest.raises(argparse.ArgumentTypeError):
        combinations.parse(text)


def test_only_the_named_placeholders_are_replaced_and_only_once():
    values = {"a": "{b}", "b": r"\1"}
    assert combinations.fill("{a} {b} {c} ${a} {'a': 1}", values) == r"{b} \1 {c} ${a} {'a': 1}"
    with pytest.raises(CiroError, match="neither the command nor --env has"):
        combinations.check_used(["a"], ["${a}"])
    with pytest.raises(CiroError, match="1024 combinations"):
        combinations.product([combinations.parse(f"{name}=1..32") for name in "ab"])


def test_drawn_values_get_different_directories_with_one_name_each():
    seed = random.randrange(1 << 32)
    print("seed", seed)
    draw = random.Random(seed)
    values = {"".join(draw.choices("a./\\%2E: é", k=draw.choice([1, 2, 3, 200]))) for _ in range(500)}
    names = {directory._as_values({"x": value}) for value in values}
    assert len(names) == len(values)
    assert all(len(it.encode()) < 200 and not set(it) & set("/\\: ") and not it.endswith(".") for it in names)


def record(seed, /, **numbers):
    fields = {"state": "completed", "seconds": 1, "cost": 0.5, "name": "s.1", "path": None}
    return {"values": {"seed": seed}, "metrics": numbers, **fields}


def test_the_table_sorts_numbers_and_keeps_texts_from_a_spreadsheet():
    rows = results.rows_of(
        [record("10", loss=2), record("9", loss="nan"), record("=1+1", seed=3), record("-2", loss=-1.5)]
    )
    assert [row["seed"] for row in results.sort(rows, "seed", False)] == ["-2", "9", "10", "=1+1"]
    assert [row["loss"] for row in results.sort(rows, "LOSS", True)] == [2, -1.5, "nan", None]
    table = list(csv.DictReader(io.StringIO(results.as_csv(rows))))
    assert [(row["seed"], row["metrics.seed"]) for row in table[2:]] == [("'=1+1", "3"), ("-2", "")]


def test_long_commands_show_where_they_differ():
    start = "python train.py --data images --epochs 100 --warmup 1"
    commands = [f"{start} --lr {lr} --seed 1" for lr in (1, 0.01)] + [f"LR=3 {start} --lr 1 --seed 1", "sleep 1"]
    assert differences.shortened(commands, 40) == [
        "python train.py ... --lr 1 ...",
        "python train.py ... --lr 0.01 ...",
        "LR=3 python train.py ... --lr 1 ...",
        "sleep 1",
    ]


def test_a_variable_that_may_be_a_password_is_masked():
    shown = map(command_line.masked, ["DB_PASS=hunter", "MAX_TOKENS=512", "LR=fast", "API_KEY=12345678"])
    assert list(shown) == ["DB_PASS=...", "MAX_TOKENS=512", "LR=fast", "API_KEY=..."]


@pytest.mark.parametrize(
    ("content", "found"),
    [
        (b'\xef\xbb\xbf{"a": {"b": 1}, "c": NaN, "d": true, "e": [1]}', {"a.b": 1, "c": "nan"}),
        ('{"a": 0.5}'.encode("utf-16"), {"a": 0.5}),
        (b'{"a": 1}\n{"a": 2}\n', "Extra data"),
        (b"[1]", "a list"),
        (b'{"a": "1"}', "only texts"),
        (b'{"a": 1' + b"0" * 400 + b"}", "too large"),
    ],
)
def test_a_file_of_metrics_gives_its_numbers_or_the_cause(tmp_path, content, found):
    write(tmp_path, {".ciro-job": "", "project/out/metrics.json": content, "project/metrics.json": '{"old": 1}'})
    os.utime(tmp_path / "project/metrics.json", (1, 1))
    end = {"notes": []}
    metrics.add_to(end, str(tmp_path))
    assert end.get("metrics") == found if isinstance(found, dict) else found in end["notes"][0]


@pytest.mark.parametrize(
    ("version", "own", "value"),
    [
        ("2.10.1+cu128", None, None),
        ("2.11.0", None, "per_process_memory_fraction:0.2250"),
        ("2.11.0", "expandable_segments:True", "expandable_segments:True,per_process_memory_fraction:0.2250"),
        ("3.0", "per_process_memory_fraction:0.5", "per_process_memory_fraction:0.5"),
    ],
)
def test_the_memory_of_a_gpu_is_divided_as_each_library_takes_it(tmp_path, version, own, value):
    write(tmp_path, {"torch-1.dist-info/METADATA": f"Name: torch\nVersion: {version}\n"})
    variables = {"PATH": os.path.dirname(sys.executable), "PYTHONPATH": str(tmp_path), "OMP_NUM_THREADS": "9"}
    variables |= {"PYTORCH_CUDA_ALLOC_CONF": own, "XLA_CLIENT_MEM_FRACTION": ".1"} if own else {}
    gpu_share.divide(variables, 4, [])
    assert variables.get("PYTORCH_CUDA_ALLOC_CONF") == value and variables["OMP_NUM_THREADS"] == "2"
    assert variables.get("XLA_PYTHON_CLIENT_MEM_FRACTION") == (None if own else "0.2250")


def test_changes_are_found_without_running_a_filter_of_the_repository(tmp_path):
    write(tmp_path, {"a": "1", ".gitattributes": "a filter=x\n"})
    commit = "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm a"
    hook = json.dumps(f"touch {tmp_path}/.git/ran; cat")
    subprocess.run(f"{commit} && git config filter.x.clean {hook}", shell=True, check=True, cwd=tmp_path)
    assert _git.has_changes(tmp_path) is False
    write(tmp_path, {"a": "2"})
    assert _git.has_changes(tmp_path) and not (tmp_path / ".git/ran").exists()


def sweep_of(*states):
    """Each run has two commands, and has saved files."""
    runs = []
    for number, state in enumerate(states):
        sweep = {"name": "s", "values": [[f"n={number}a"], [f"n={number}b"]]}
        job = {"id": f"s.{number}", "run": {"project": "p"}, "state": state, "attempt": 1, "saved": {"size": 1}}
        runs.append(Run({**job, "sweep": sweep}))
    return Chosen("s", runs, is_sweep=True)


def test_a_next_step_never_gets_the_files_of_a_failed_command_but_the_same_command_does():
    def starts(sweep, failed, continues):
        groups = tasks.grouped(tasks.of_new([], sweep, failed, continues), 2)
        return [(len(group), group[0].awaits_source()) for group in groups]

    sweep = sweep_of("failed", "running", "completed")
    assert starts(sweep, sweep.runs[0].parts()[1:], False) == [(1, False), (1, True), (2, True), (2, False)]
    with pytest.raises(CiroError, match="has not ended"):
        starts(sweep, [], True)
    sweep = sweep_of("failed")
    assert starts(sweep, sweep.runs[0].parts(), True) == [(2, False)]
    with pytest.raises(CiroError, match="no run of s has completed"):
        starts(sweep, sweep.runs[0].parts(), False)


def test_the_time_of_a_command_that_shares_a_run_includes_the_installation(tmp_path, monkeypatch):
    monkeypatch.setattr(process, "run", lambda *_: process.Ended(0, []))
    monkeypatch.setattr(runner.leftovers, "notes_on", lambda *_: [])
    plan = {"command": ["true"], "parts": [{}, {}], "links": {}, "finds_metrics": False, "input": "empty"}
    top = runner._Place(*[str(tmp_path)] * 4, has_own_view=False, began=time.monotonic() - 17)
    assert runner._run_command(plan, ".", {}, runner._place_of_part(top, 1))["seconds"] >= 17
