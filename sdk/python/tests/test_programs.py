"""What a job's program finds, what its log shows, and how jobs are chained, with both clients."""

import gzip
import json
import os
import traceback
import urllib.request
from pathlib import Path

import pytest

from ciro import JobFailed

ONCE = {"max_attempts": 1}


def test_overlapping_secrets_are_in_no_error_or_traceback(ciro):
    secrets, trusted = {"DB_NAME": "shop", "DB_PASSWORD": "shop-Xk29vq7"}, {"workers": {"trusted": True}}
    job = ciro.submit("sh", 'echo "<$DB_PASSWORD>" >&2; exit 1', secrets=secrets, requirements=trusted, retry=ONCE)
    with pytest.raises(JobFailed, match=r"<\*\*\*>") as raised:
        job.result()
    assert "Xk29" not in "".join(traceback.format_exception(raised.value)) + json.dumps(job.info())
    assert "Xk29" in raised.value.log


def test_a_program_finds_its_name_its_reservation_and_a_short_tmpdir(ciro):
    script = "touch $TMPDIR/x; ls x; echo $CIRO_JOB_NAME $CIRO_CPUS $CIRO_MEMORY_MB $OMP_NUM_THREADS $TMPDIR"
    *found, tmpdir = ciro.run("sh", script, name="a/b", resources={"cpus": 0.5, "ram_mb": 512}).text.split()
    assert found == ["x", "a/b", "0.5", "512", "1"]
    assert len(tmpdir) < 30 and not os.path.lexists(tmpdir)
    Path("my data.csv.gz").write_bytes(gzip.compress(b"1,2"))
    assert ciro.run("gunzip", Path("my data.csv.gz")).text == "my_data.csv\n1,2"


def test_python_prints_into_the_log_at_once(ciro):
    job = ciro.submit("sh", "python3 -c 'import time; print(1); time.sleep(600)'", timeout_secs=60, retry=ONCE)
    assert next(job.logs(follow=True)) == "1"
    job.cancel()


def test_a_log_keeps_its_order_and_has_a_tail(ciro, cli, devnet):
    steps = ["echo file 1", "echo warning >&2", "echo file 2"]
    job = ciro.submit("sh", f"; until rm {Path.cwd()}/go 2>/dev/null; do sleep 0.05; done; ".join(steps))
    for _ in job.logs(follow=True):
        Path("go").touch()
    expected = "file 1\nwarning\nfile 2\n"
    assert list(job.logs()) == expected.splitlines()
    assert cli("job", "logs", job.id).stdout == expected
    with urllib.request.urlopen(f"{devnet.urls()[0]}/jobs/{job.id}/logs") as answer:
        assert answer.read().decode() == expected
    assert cli("job", "logs", job.id, "--tail", "2").stdout == "warning\nfile 2\n"
    assert cli("job", "logs", job.id, "--tail", "9").stdout == expected

    long = ciro.run("dir", "seq 20000; echo early >&2; seq 1000000").job_id
    for lines in [0, 1, 30_000]:
        shown = cli("job", "logs", long, "--tail", str(lines)).stdout.split()
        assert shown == [str(number) for number in range(1_000_001 - lines, 1_000_001)]
    assert "early" in cli("job", "logs", long).stdout, "much output does not push out the errors"


def test_a_progress_bar_shows_while_it_runs_and_leaves_one_line(ciro, cli):
    bar = rf"printf '\rstep %s' $(seq 50) >&2; until [ -e {Path.cwd()}/go ]; do sleep 0.05; done; exit 3"
    job = ciro.submit("sh", bar, retry={"max_attempts": 2, "initial_delay_ms": 0})
    lines = job.logs(follow=True)
    assert next(lines).startswith("step")
    Path("go").touch()
    assert "--- attempt 2" in list(lines)
    assert list(job.logs()) == ["step 50"]
    assert cli("job", "wait", job.id, code=5).stderr.count("step") == 1


def test_a_timeout_a_wrong_type_and_a_wrong_variable_are_named(ciro, cli):
    late = ciro.submit("sleep", "600", timeout_secs=1, retry=ONCE)
    assert "timeout after 1 s" in cli("job", "wait", late.id, code=5).stderr
    assert "no worker runs the type transcod; they run cat, " in ciro.submit("transcod").explain()["detail"]
    assert "LEVL, and the nearest match offers LEVEL" in ciro.submit("compress", env={"LEVL": 1}).explain()["detail"]


def test_an_exit_code_can_be_final_while_a_timeout_is_retried(ciro, cli):
    done = cli("job", "run", "--type", "sh", "--exit-is-final", "--payload", "exit 3", code=5)
    assert "attempt 2" not in done.stderr
    retry = {"exit_is_final": True, "initial_delay_ms": 0, "max_attempts": 2}
    late = ciro.submit("sleep", "600", timeout_secs=1, retry=retry)
    assert (late.wait(), late.info()["attempt"]) == ("failed", 2)


def test_outputs_of_any_size_are_the_inputs_of_the_next_stage(ciro):
    inputs = [b"", b"small", os.urandom(400_000)]
    last = ciro.map("cat", ciro.map("cat", ciro.map("cat", inputs)))
    assert [result.content for result in last.results()] == inputs
    assert [job.info()["input"]["size"] for job in last] == [0, 5, 400_000]
    with pytest.raises(JobFailed, match="parent_failed"):
        ciro.run("cat", ciro.submit("sh", "exit 1", retry=ONCE), allow_failed_parents=True)


def test_a_failed_cell_does_not_fail_the_table_of_a_sweep(ciro):
    gate = ciro.submit("sh", f"until [ -e {Path.cwd()}/go ]; do sleep 0.05; done")
    first = ciro.map("sh", ["echo a", "exit 1", "echo c"], retry=ONCE, after=gate)
    cells = ciro.map("cat", first)
    table = ciro.submit("sh", "cd $1/rows; grep . *", files={"rows": cells}, allow_failed_parents=True)
    Path("go").touch()
    assert table.result().text == "0000:a\n0002:c\n"
    assert [isinstance(it, JobFailed) for it in cells.results(return_exceptions=True)] == [False, True, False]
    assert ciro.run("sh", "ls $1/rows", files={"rows": cells[1:2]}, allow_failed_parents=True).text == ""
    assert ciro.run("sh", "ls $1/rows", files={"rows": ciro.map("cat", [])}).text == ""


def test_tags_connect_the_stages_on_the_command_line(cli):
    Path("in").mkdir()
    for name, script in [("a", "echo x y"), ("b", "exit 1"), ("c", "echo z")]:
        Path("in", name).write_text(script)
    cli("job", "submit", "--type", "sh", "in", "--tag", "texts", "--exit-is-final")
    cli("job", "submit", "--type", "wordcount", "--input-of", "texts", "--tag", "stage=2")
    reduce = ["job", "run", "--type", "sh", "--payload", "cd $1; cat n.names; grep . n/*", "--allow-failed-parents"]
    assert cli(*reduce, "--outputs-of", "n=stage=2").stdout.split() == ["a", "b", "c", "n/0000:2", "n/0002:1"]
    assert "no job has it as a tag" in cli(*reduce, "--outputs-of", "n=misspelt", code=2).stderr


def test_standard_input_is_read_once_under_any_name(cli):
    for token, job in [("-", "/dev/stdin"), ("/dev/stdin", "-")]:
        said = cli("--token-file", token, "job", "submit", "--type", "cat", job, input="ciro_t_x\n", code=2).stderr
        assert "standard input is named twice" in said
