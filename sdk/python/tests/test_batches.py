"""A batch that is run again: no stale output is silent, and `--update` runs only what is due."""

import json
import subprocess
from pathlib import Path

import pytest
from conftest import running, until


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def contents(directory):
    return {str(path.relative_to(directory)): path.read_text() for path in Path(directory).rglob("*") if path.is_file()}


def jobs_of(cli, tag):
    return json.loads(cli("--json", "job", "list", "--tag", tag, "--state", "all", "--limit", "1000").stdout)["jobs"]


def test_the_newest_job_gets_a_name_that_several_have_and_the_commands_say_so(cli, tmp_path):
    for text in ["old", "new"]:
        write({"in/a.txt": text})
        cli("job", "submit", "--type", "cat", "in", "--tag", tmp_path.name, "--wait")
        said = cli("job", "result", "--tag", tmp_path.name, "--output-dir", "out", "--overwrite").stderr
    assert "several jobs have the name a.txt" in said
    assert (Path("out/a.txt").read_text(), sorted(contents("out").values())) == ("new", ["new", "old"])
    assert "all of them are taken" in cli("job", "submit", "--type", "cat", "--input-of", tmp_path.name).stderr


def test_inputs_with_one_file_name_keep_their_directories(cli, tmp_path):
    write({f"samples/{name}/reads": name for name in "abc"})
    cli("job", "submit", "--type", "cat", *Path().glob("samples/*/reads"), "--tag", tmp_path.name, "--wait")
    cli("job", "result", "--tag", tmp_path.name, "--output-dir", "out")
    assert contents("out") == {f"{name}/reads": name for name in "abc"}


def test_an_update_runs_only_what_is_new_changed_failed_or_cancelled(cli, tmp_path):
    tag, gate = tmp_path.name, tmp_path / "go"
    submit = ["job", "submit", "--type", "sh", "in", "--tag", tag, "--max-attempts", "1"]
    write({f"in/{n}": f"echo {n}" for n in range(89)} | {"in/0": "exit 1", "in/gone": "echo 1000"})
    write({f"in/{n}": f"until [ -e {gate} ]; do sleep 0.1; done; echo {n}" for n in range(89, 99)})
    cli(*submit, "--idempotency-key", tag, "--priority", "5")
    waiting = [job["id"] for job in jobs_of(cli, tag) if job["name"].isdigit() and int(job["name"]) >= 89]
    cli("job", "cancel", *waiting)
    cli("job", "wait", "--tag", tag, code=5)
    assert "11 jobs are already failed or cancelled" in cli(*submit, "--idempotency-key", tag).stderr

    gate.touch()
    Path("in/gone").unlink()
    write({"in/0": "echo 0", "in/1": "echo 5001", "in/99": "echo 99"})
    said = cli(*submit, "--update").stderr
    assert "13 of 100 inputs will run: 1 new, 1 changed, 11 failed or cancelled" in said and "batch: gone" in said
    assert "0 of 100 inputs will run" in cli(*submit, "--update", "--deadline", "1h30m").stderr
    cli("job", "wait", "--tag", tag)
    cli("job", "result", "--tag", tag, "--output-dir", "out")
    assert contents("out") == {str(n): f"{5001 if n == 1 else n}\n" for n in range(100)}
    add = ["job", "run", "--type", "sh", "--payload", "cat $1/all/*", "--outputs-of", f"all={tag}"]
    assert sum(map(int, cli(*add).stdout.split())) == 9950
    assert "no job that can be retried" in cli("job", "retry", "--tag", tag).stderr
    jobs = jobs_of(cli, tag)
    assert (len(jobs), sum("replaced" in job for job in jobs)) == (113, 13)


def test_an_update_follows_options_large_inputs_and_parents_but_no_other_client(cli, devnet, tmp_path):
    tag = tmp_path.name
    write({"in/large": "1\n" * 1_000_000, "in/small": "2\n"})
    Path("token").write_text(devnet.administer("token", "create", "--name", tag, "--can", "submit"))
    foreign = cli("--token-file", "token", "job", "submit", "--type", "cat", "in/small", "--tag", tag).stdout.strip()

    def update(*options):
        return cli("job", "submit", "--type", "cat", "--update", "--wait", *options).stderr.split(" inputs will")[0]

    options = [[], [], ["--timeout", "1.5h", "--priority", "9"], ["--min-cpu-cores", "1"], []]
    counts = [update("in", "--tag", tag, *more) for more in options]
    assert counts == ["2 of 2", "0 of 2", "0 of 2", "2 of 2", "0 of 2"]
    assert "replaced" not in cli("--json", "job", "get", foreign).stdout

    for text, due in [("2\n", "2 of 2"), ("3\n", "1 of 2")]:
        write({"in/small": text})
        update("in", "--tag", f"{tag}-1")
        assert update("--input-of", f"{tag}-1", "--tag", f"{tag}-2") == due
    cli("job", "result", "--tag", f"{tag}-2", "--output-dir", "out")
    assert contents("out") == contents("in")


def test_a_corrected_update_takes_the_jobs_back_and_other_tags_keep_theirs(cli, tmp_path):
    tag, project = tmp_path.name, f"{tmp_path.name}-project"
    write({f"s/{name}/reads": name for name in "ab"})
    cli("job", "submit", "--type", "cat", "s/a/reads", "--tag", tag, "--tag", project, "--wait")
    cli("job", "submit", "--type", "cta", "s/a/reads", "--tag", project, "--update")
    cli("job", "wait", "--tag", tag)

    done = cli("job", "submit", "--type", "cat", "s/a/reads", "s/b/reads", "--tag", project, "--update", "--wait")
    assert "1 of 2 inputs will run" in done.stderr
    cli("job", "result", "--tag", project, "--output-dir", "out")
    assert contents("out") == {"a/reads": "a", "b/reads": "b"}
    assert sorted(job["state"] for job in jobs_of(cli, project)) == ["cancelled", "completed", "completed"]


def test_a_stage_is_not_read_until_it_follows_the_update_of_the_one_before(cli, tmp_path):
    first, second = f"{tmp_path.name}-1", f"{tmp_path.name}-2"
    update = ["job", "submit", "--type", "cat", "--update", "--wait"]
    add = ["job", "run", "--type", "sh", "--payload", "cat $1/all/*", "--outputs-of", f"all={second}"]
    save = ["job", "result", "--tag", second, "--output-dir", "out", "--overwrite"]
    write({"in/a": "1\n", "in/b": "9\n"})
    cli(*update, "in", "--tag", first)
    cli(*update, "--input-of", first, "--tag", second)
    cli(*save)

    Path("in/a").unlink()
    write({"in/c": "100\n"})
    cli(*update, "in", "--tag", first)
    for reader in [add, save, ["job", "wait", "--tag", second]]:
        said = cli(*reader, code=4).stderr
        assert f'the earlier stage "{first}"' in said and f'--update --tag "{second}"' in said

    assert "1 of 2 inputs will run" in cli(*update, "--input-of", first, "--tag", second).stderr
    assert sum(map(int, cli(*add).stdout.split())) == 109
    assert "belong to former members of the batch: a\n" in cli(*save).stderr


def test_a_stage_that_only_waits_for_another_is_outdated_whenever_an_update_would_run_it(cli, tmp_path):
    first, second = f"{tmp_path.name}-1", f"{tmp_path.name}-2"
    update = ["job", "submit", "--type", "cat", "--update", "--wait"]
    write({"in/a": "a", "later/b": "b"})
    cli(*update, "in", "--tag", first)
    cli(*update, "later", "--tag", second, "--after", first)
    assert "0 of 1 input will run" in cli(*update, "later", "--tag", second, "--after", first).stderr
    write({"in/c": "c"})
    cli(*update, "in", "--tag", first)
    assert "outdated" in cli("job", "wait", "--tag", second, code=4).stderr
    assert "1 of 1 input will run" in cli(*update, "later", "--tag", second, "--after", first).stderr


@pytest.mark.long
def test_a_parent_that_is_retried_outdates_all_that_ran_without_it_also_from_the_archive(tmp_path):
    gate, settings = tmp_path / "go", {"CIRO__JOBS__HOT": "16"}
    write({"a/late": f"test -e {gate}", "b/look": f"ls {gate} || echo missing"})
    write({f"many/{n}": str(n) for n in range(100)})
    with running(tmp_path / "net", 1, **settings) as devnet:

        def run(*arguments):
            command = devnet.command("--node", devnet.urls()[0], "job", *arguments)
            return subprocess.run(command, capture_output=True, text=True)

        def update(tag, kind, *more):
            return run("submit", "--update", "--wait", "--exit-is-final", "--tag", tag, "--type", kind, *more)

        later = [("b", "sh", "b", "--after", "a", "--allow-failed-parents"), ("c", "cat", "--input-of", "b")]
        assert [update(*stage).returncode for stage in [("a", "sh", "a"), *later]] == [5, 0, 0]
        gate.touch()
        run("retry", "--tag", "a")
        assert [run("wait", "--tag", tag).returncode for tag in "abc"] == [0, 4, 4]
        update("many", "cat", "many")
        assert run("wait", "--tag", "b").returncode == 4
        assert all("1 of 1 input will run" in update(*stage).stderr for stage in later)
        run("result", "--tag", "c", "--output-dir", "out")
    assert contents("out") == {"look": f"{gate}\n"}


@pytest.mark.long
def test_a_retried_parent_revives_only_the_child_that_is_a_member(cli, tmp_path):
    first, second, gate = f"{tmp_path.name}-1", f"{tmp_path.name}-2", tmp_path / "go"
    update = ["job", "submit", "--update", "--wait", "--exit-is-final"]
    write({"in/a": f"test -e {gate}"})
    cli(*update, "--type", "sh", "in", "--tag", first, code=5)
    for _ in range(3):
        cli(*update, "--type", "cat", "--input-of", first, "--tag", second, code=5)
    gate.touch()
    cli("job", "retry", "--tag", first)
    until(lambda: any(job["state"] == "completed" for job in jobs_of(cli, second)))
    cli("job", "wait", "--tag", second)
    assert sorted(job["state"] for job in jobs_of(cli, second)) == ["completed", "failed", "failed"]


def test_a_submission_warns_of_a_single_parent_that_is_not_current(cli, tmp_path):
    first, second = f"{tmp_path.name}-1", f"{tmp_path.name}-2"
    update = ["job", "submit", "--type", "cat", "--update"]
    write({"in/a": "old"})
    cli(*update, "in", "--tag", first)
    cli(*update, "--input-of", first, "--tag", second)
    parent, child = (jobs_of(cli, tag)[0]["id"] for tag in [first, second])
    cli("job", "wait", "--tag", second)
    use = ["job", "submit", "--type", "sh", "--payload", "true"]
    assert "warning" not in cli(*use, "--output-of", f"m={child}").stderr
    write({"in/a": "new"})
    cli(*update, "in", "--tag", first)
    assert f"the parent {child} is outdated" in cli(*use, "--output-of", f"m={child}").stderr
    assert f"the parent {parent} has left its batch" in cli(*use, "--after", parent).stderr


def test_a_name_means_the_current_member_and_a_batch_is_not_made_from_itself(cli, tmp_path):
    update, name = ["job", "submit", "--type", "cat", "--update", "--wait", "--tag", tmp_path.name], tmp_path.name + "m"
    for text in ["old", "new"]:
        write({name: text})
        cli(*update, name)
    assert cli("job", "result", name).stdout == "new"
    assert "from its own results" in cli(*update, "--input-of", tmp_path.name, code=2).stderr


@pytest.mark.long
def test_an_interrupted_update_is_finished_by_the_same_command(cli, devnet, tmp_path):
    tag = tmp_path.name
    submit = ["job", "submit", "--type", "nobody_has_this", "in", "--tag", tag, "--update"]
    write({f"in/{n}": "old" for n in range(300)})
    cli(*submit)
    write({f"in/{n}": "new" for n in range(300)})
    with subprocess.Popen(devnet.command("--node", devnet.urls()[0], *submit), stdout=subprocess.DEVNULL) as first:
        until(lambda: len(jobs_of(cli, tag)) > 300)
        first.send_signal(2)
    cli(*submit)
    current = [job for job in jobs_of(cli, tag) if "replaced" not in job]
    assert sorted(int(job["name"]) for job in current) == list(range(300))
    assert {job["state"] for job in current} == {"pending"}
    cli("job", "cancel", "--tag", tag)


def test_values_are_taken_as_people_type_them(cli, ciro):
    worker = json.loads(cli("--json", "worker", "list").stdout)["workers"][0]["id"]
    job = json.loads(cli("--json", "job", "submit", "-t", "cat", "--payload=x", "--worker", worker[-8:]).stdout)
    assert job["requirements"]["workers"]["only"] == [worker]
    assert "a comma" in cli("job", "submit", "-t", "cat", "--payload=x", "--max-price", "1,5 STRK", code=4).stderr
    with pytest.raises(ValueError, match=r"0\.5 STRK"):
        ciro.submit("cat", "x", max_price=1.5)


@pytest.mark.parametrize("first", [["in/a"], ["in/a", "in/b"]])
def test_a_key_finds_its_jobs_however_the_directory_is_written_and_when_it_has_grown(cli, tmp_path, first):
    def submit(path):
        cli("job", "submit", "--type", "cat", path, "--tag", tag, "--idempotency-key", tag, "--deadline", "1h")
        return sorted(job["name"] for job in jobs_of(cli, tag))

    tag = f"grown-from-{len(first)}"
    write(dict.fromkeys(first, "1"))
    assert len(submit("./in")) == len(first)
    write({"in/0": "2", "in/b": "1"})
    for path in ["./in", "in", tmp_path / "in"]:
        assert submit(path) == ["0", "a", "b"]


def test_an_interrupted_command_with_attachments_continues_unless_they_have_changed(devnet, cli, tmp_path):
    def interrupt():
        options = ["--type", "nobody", "--payload", "x", "--attach", "model", "--tag", tmp_path.name, "--wait"]
        command = devnet.command("--node", devnet.urls()[0], "job", "submit", *options)
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            assert any("was accepted" in line for line in process.stderr)
            process.terminate()
        return len(jobs_of(cli, tmp_path.name))

    write({"model/weights": "1"})
    assert [interrupt(), interrupt()] == [1, 1]
    write({"model/weights": "2"})
    assert interrupt() == 2
    cli("job", "cancel", "--tag", tmp_path.name)


def test_the_shipped_sum_does_not_add_the_names_of_its_inputs(cli, tmp_path):
    write({"in/2026-01": "1", "in/2026-02": "2"})
    cli("job", "submit", "--type", "cat", "in", "--tag", tmp_path.name)
    assert cli("job", "run", "--type", "sum", "--outputs-of", f"all={tmp_path.name}").stdout == "3\n"


def test_a_rerun_takes_only_the_members_of_a_batch_under_their_names(cli, tmp_path):
    def update():
        cli("job", "submit", "--type", "cat", "in", "--tag", tag, "--update", "--wait")

    tag, again = tmp_path.name, f"{tmp_path.name}-again"
    write({"in/a": "old", "in/u/x": "moved"})
    update()
    write({"in/a": "new"})
    Path("in/u").rename("in/v")
    update()
    for worker in {job["worker_id"] for job in jobs_of(cli, tag)}:
        cli("job", "rerun", "--worker", worker, "--tag", tag, "--new-tag", again)
    cli("job", "wait", "--tag", again)
    cli("job", "result", "--tag", again, "--output-dir", "out")
    assert contents("out") == {"a": "new", "v/x": "moved"}
    worker = next(job["worker_id"] for job in jobs_of(cli, tag) if "replaced" not in job)
    assert "with another tag" in cli("job", "rerun", "--worker", worker, "--tag", tag, "--new-tag", "other").stderr
