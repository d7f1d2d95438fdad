"""Sweeps, their tables, and runs that wait for an earlier one."""

import contextlib
import csv
import http.server
import io
import json
import os
import re
import signal
import subprocess
import threading

import pytest
from conftest import PYTHON_IMAGE, running, until
from gpu_lab import gpu_lab
from run_user import User, read
from sandbox_lab import sandbox_lab

pytestmark = pytest.mark.skipif(bool(PYTHON_IMAGE), reason="these workers have no containers")

TRAIN = """
import json, os, pathlib, sys, time
seed, rate = int(sys.argv[1]), float(os.environ.get("RATE", 1))
while os.environ.get("GATE") and not os.path.exists(bytes.fromhex(os.environ["GATE"])):
    time.sleep(0.05)
print("seed", seed)
pathlib.Path("model.txt").write_text(str(seed * rate) + " " * int(os.environ.get("PADDING", 0)))
if seed == int(os.environ.get("FAILS", -1)):
    sys.exit(3)
pathlib.Path("metrics.json").write_text(json.dumps({"loss": seed * rate}))
"""
EVALUATE = """
import json, os
os.makedirs("eval", exist_ok=True)
json.dump({"twice": 2 * float(open("model.txt").read())}, open("eval/metrics.json", "w"))
"""
OPTIONS = ["--no-packages"]


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with gpu_lab(tmp_path_factory.mktemp("sweeps")) as lab:
        lab.first = lab.pc("attic", slots=8)
        yield lab


@pytest.fixture
def ann(lab):
    client = f"ann-{os.urandom(3).hex()}"
    user = lab.user(client)
    user.write({"train.py": TRAIN, "evaluate.py": EVALUATE})
    user.gate = user.home / "gate"
    user.waits = ["--env", f"GATE={bytes(user.gate).hex()}"]
    yield user
    # The runs of a failed test would keep the only GPU from the later ones.
    lab.devnet.administer("job", "cancel-all", "--client", client)


def table(user, name, *options):
    return json.loads(user("results", name, "--json", *options).stdout)


def column(rows, name):
    return [row.get(name) for row in rows]


@contextlib.contextmanager
def webhook():
    texts = []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            texts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["text"])
            self.send_response(200)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/private-path", texts
        finally:
            server.shutdown()


def test_a_sweep_gives_one_table_and_a_retry_repeats_only_its_failures(ann):
    subprocess.run(
        "git init -q && git add . && git -c user.name=a -c user.email=a@b.c commit -qm a", shell=True, cwd=ann.project
    )
    each = ["--each", "seed=1..2", "--each", "lr=0.5,10", "--env", "RATE={lr}", "--env", "FAILS=2"]
    with webhook() as (url, texts):
        done = ann.run(*OPTIONS, *each, "--notify", url, "DB_PASS=hunter", "python", "train.py", "{seed}", code=1)
        until(lambda: texts)
    sweep = ann.name
    assert texts == [f"The sweep `{sweep}` has ended: 2 of 4 runs completed, 2 failed."]
    assert "sweep: 4 runs" in done.stderr and done.stderr.count("ciro: code:") == 1
    assert re.search(rf"^1 +10 +completed +\w+ +0 +10 +{sweep}.2$", done.stdout, re.MULTILINE)
    assert sorted(os.listdir(ann.directory())) == ["seed=1,lr=0.5", "seed=1,lr=10", "seed=2,lr=0.5", "seed=2,lr=10"]
    text = (ann.directory() / "seed=1,lr=10/ciro-run.json").read_text()
    record = json.loads(text)
    assert record["command"] == "DB_PASS=... python train.py '{seed}'" and record["values"] == {"seed": "1", "lr": "10"}
    assert (len(record["commit"]), record["has_changes"], record["worker"]) == (40, False, "attic")
    assert record["options"]["memory"] == "256m" and "private-path" not in text and "hunter" not in text
    assert re.search(rf"^{sweep} +nets +2 completed, 2 failed .* each seed, lr: ", ann("ps").stdout, re.MULTILINE)
    assert ann("ps", sweep, "--state", "failed", "--search", "lr=10").stdout.split()[-1] == "seed=2,lr=10"
    assert "none of your runs" in ann("ps", "--project", "other").stderr
    assert ann("logs", sweep).stdout.count("seed 2") == 2

    ann.write({"train.py": TRAIN + "# fixed"})
    retried = ann("run", "--retry", sweep, "--env", "FAILS=0").stderr
    assert "sweep: 2 runs" in retried and "--env 'RATE={lr}'" in retried and "have changed" in retried
    assert f"the files of {sweep}.3 have moved to {ann.directory(f'{sweep}.3/seed=2,lr=0.5')}" in retried
    rows = table(ann, sweep, "--sort", "loss", "--reverse")
    assert column(rows, "loss") == [20, 10, 1, 0.5] and column(rows, "run")[0] == f"{sweep}.6"
    assert len(os.listdir(ann.directory())) == 4 and "model.txt" in ann.fetched(f"{sweep}.3/seed=2,lr=0.5")
    assert "no command that has failed" in ann("run", "--retry", sweep).stderr
    rows = list(csv.DictReader(io.StringIO(ann("results", "--csv").stdout)))
    assert (rows[3]["lr"], rows[3]["directory"]) == ("10", str(ann.directory() / "seed=2,lr=10"))

    assert f"{sweep}.5" in ann("fetch", "--code", sweep).stderr
    assert read(ann.directory(f"{sweep}-code")) == {
        "train.py": TRAIN,
        "evaluate.py": EVALUATE,
        "use.py": (ann.project / "use.py").read_text(),
    }
    ann("rm", sweep)
    assert column(table(ann, sweep), "loss") == [0.5, 10, 1, 20]


@pytest.mark.long
def test_a_retry_keeps_the_input_the_placeholders_and_the_directory_of_its_sweep(ann):
    ann.write({"in.txt": "3\n"})
    line = ["--each", "n=1,2", "--env", "N={n}", "sh", "-c", "echo '{\"n\": '$(cat)'}' >metrics.json; test $N != $BAD"]
    with (ann.project / "in.txt").open() as file:
        sweep = ann.run(*OPTIONS, "--detach", "--env", "BAD=2", *line, stdin=file).stdout.strip()
        until(lambda: "1 completed, 1 failed" in ann("ps").stdout)
        assert "had a file on its standard input" in ann("run", "--retry", sweep, code=125).stderr
        assert "has {n}" in ann("run", "--retry", sweep, "--env", "N=7", stdin=file, code=125).stderr
        done = ann("run", "--retry", sweep, "--env", "BAD=0", "--into", "../out", stdin=file)
    assert len(re.findall(r"completed .* 3 ", done.stdout)) == 2
    assert column(table(ann, sweep), "directory") == [str(ann.project / f"../out/n={n}") for n in (1, 2)]
    assert f"has the files of {sweep}" in ann.run(*OPTIONS, "--into", "../out", *line, code=125).stderr


def test_a_sweep_that_cannot_work_is_refused_before_any_upload(ann):
    for options, refusal in [
        (["--each", "seed=1..2", "true", "{sed}"], "neither the command nor --env has {seed}"),
        (["--each", "seed=1..101", "true", "{seed}"], "Add --yes"),
        (["--each", "m=train,trian", "python", "{m}.py"], "there is no file trian.py"),
        (["--each", "p=a,/home", "cat", "{p}"], "/home is outside the project"),
        (["--each", "a=1,2", "b=3,4", "echo", "{a}", "{b}"], "b has no --each before it"),
        (["--per-gpu", "2", "true"], "--per-gpu is for the commands of a sweep"),
        (["--notify", "ftp://a/b", "true"], "--notify must begin with http"),
    ]:
        assert refusal in ann.run(*OPTIONS, *options, code=125).stderr
    assert "you have no runs" in ann("ps").stderr


def test_commands_that_share_a_gpu_have_their_own_files_and_ends(ann):
    ann.write({"data/set.txt": "7", "gone.txt": ""})
    line = (
        "cat data/set.txt >~/own; rm gone.txt; echo $XLA_PYTHON_CLIENT_MEM_FRACTION >$TMPDIR/t; python train.py {seed}"
    )
    options = [*OPTIONS, "--each", "seed=1..3", "--per-gpu", "2", "--env", "FAILS=2"]
    done = ann.run(*options, "sh", "-c", line, code=1).stderr
    sweep = ann.name
    assert "3 commands in 2 runs" in done and "1 GPU, 0.4 CPUs, 0.5 GiB" in done and "warning" not in done
    assert column(table(ann, sweep), "state") == ["completed", "exit code 3", "completed"]
    own = {"ciro-home/own": "7", "ciro-tmp/t": "0.4500\n"}
    assert ann.fetched(f"{sweep}/seed=1") == {**own, "model.txt": "1.0", "metrics.json": '{"loss": 1.0}'}
    assert ann.fetched(f"{sweep}/seed=2") == {**own, "model.txt": "2.0"}
    assert (ann.directory() / "seed=2/ciro-output.log").read_text() == "seed 2\n"
    assert "[seed=2] seed 2\n" in ann("logs", f"{sweep}.1").stdout
    assert "sweep: 1 run" in ann("run", "--retry", sweep, "--env", "FAILS=0").stderr

    check = "test ! -e gone.txt && test -e data/set.txt && python evaluate.py"
    ann.run(*OPTIONS, "--gpus", "0", "--from", sweep, "sh", "-c", check)
    assert [(row["twice"], "loss" in row) for row in table(ann, ann.name)] == [(2, False), (4, False), (6, False)]
    ann.run(
        *OPTIONS, "--from", f"{sweep}.2", "--each", "k=1,2", "--per-gpu", "2", "sh", "-c", "python evaluate.py # {k}"
    )
    assert column(table(ann, ann.name), "twice") == [6, 6]


# The second command waits in its first attempt.
RESUMES = """
echo x >>attempts; cat data/set.txt >data/beside.txt; echo cached >~/.cache/{n}
if [ {n} = 2 ] && [ "$(wc -l <attempts)" = 1 ]; then echo waiting; sleep 100; fi
"""


@pytest.mark.long
def test_in_a_sandbox_a_resumed_run_repeats_only_the_interrupted_command_and_a_crash_spoils_no_other(tmp_path):
    with sandbox_lab(tmp_path) as lab:
        pc, ann = lab.pc("pc"), lab.user("ann")
        ann.write({"data/set.txt": "7"})
        options = [*OPTIONS, "--detach", "--resumable", "--each", "n=1,2", "--per-gpu", "2"]
        sweep = ann.run(*options, "sh", "-c", RESUMES).stdout.strip()
        until(lambda: "waiting" in ann("logs", f"{sweep}.1", code=None).stdout)
        until(lambda: not ann("ssh", f"{sweep}.1", "--", "test -e ../ciro-parts/0/.ciro-end", code=None).returncode)
        pc.stop()
        pc.start()
        assert "warning" not in ann("logs", "-f", sweep).stderr
        assert ann.fetched(f"{sweep}/n=1") == {"attempts": "x\n", "data/beside.txt": "7"}
        assert ann.fetched(f"{sweep}/n=2")["attempts"] == "x\nx\n"
        line = "cat attempts data/*.txt >all; [ {n} = 1 ] || kill -SEGV $$"
        crashed = ann.run(*OPTIONS, "--per-gpu", "2", "--from", sweep, "sh", "-c", line, code=1).stderr
        assert "n=2: a file that it was writing" in crashed and "warning: n=1" not in crashed
        assert column(table(ann, ann.name), "state") == ["completed", "crashed (SIGSEGV)"]
        assert [ann.fetched(f"{ann.name}/n={n}")["all"] for n in (1, 2)] == ["x\n77", "x\nx\n77"]


def test_ctrl_c_cancels_a_sweep_and_its_commands_save(ann):
    def ready_commands():
        assert process.poll() is None, process.shown()
        numbers = re.findall(r"\[n=(\d)\] ready", ann("logs", ann.name, code=None).stdout)
        return numbers if len(numbers) == 2 else None

    line = "trap 'echo {n} >saved; exit 0' INT; echo ready; sleep 600"
    with ann.running(*OPTIONS, "--each", "n=1..4", "--per-gpu", "2", "sh", "-c", line) as process:
        # The lab has one GPU, and nothing promises it to the first run.
        ready = until(ready_commands, about=process.shown)
        process.send_signal(signal.SIGINT)
        assert process.wait(120) == 130
    assert column(table(ann, ann.name), "state") == ["cancelled"] * 4
    for number in ready:
        assert ann.fetched(f"{ann.name}/n={number}") == {"saved": f"{number}\n"}


@pytest.mark.parametrize("padding", [0, *(pytest.param(it, marks=pytest.mark.long) for it in (300 << 10, 33 << 20))])
def test_an_evaluation_waits_in_the_cluster_for_the_final_model(ann, lab, padding):
    options = [*OPTIONS, "--detach", *ann.waits, "--env", "FAILS=2", "--env", f"PADDING={padding}"]
    training = ann.run(*options, "--each", "seed=1,2", "python", "train.py", "{seed}").stdout.strip()
    ann.run(*OPTIONS, "--detach", "--from", training, "python", "evaluate.py")
    assert f"it starts when {training}.1 has completed" in ann("ps").stderr
    ann.gate.touch()
    until(lambda: [lab.job(f"{ann.name}.{number}")["state"] for number in (1, 2)] == ["completed", "failed"])
    assert f"{training}.2, whose files it needs, has failed" in ann("logs", "-f", f"{ann.name}.2", code=125).stderr
    assert [(row["state"], row["twice"]) for row in table(ann, ann.name)] == [("completed", 2), ("never started", None)]
    if not padding:
        refused = ann.run(*OPTIONS, "--from", f"{ann.name}.2", "python", "evaluate.py", code=125)
        assert "Start it again with --from that run" in refused.stderr
        ann.run("--from", training, "python", "train.py", "{seed}", code=1)
        assert column(table(ann, ann.name), "state") == ["completed", "exit code 3"]
        # Another step that is typed after the failure has the same table, and the same way out.
        ann.run(*OPTIONS, "--from", training, "python", "evaluate.py", code=1)
        assert column(table(ann, ann.name), "state") == ["completed", "never started"]
        assert f"First run: ciro run --retry {training}" in ann("run", "--retry", ann.name, code=125).stderr
        ann("run", "--retry", training, "--env", "FAILS=0")
        ann("run", "--retry", ann.name)
        assert column(table(ann, ann.name), "twice") == [2, 4]


def test_a_next_step_with_a_shorter_output_is_whole(ann):
    first = ann.run(*OPTIONS, "--detach", "python", "-c", "print('epoch ' * 1000)").stdout.strip()
    until(lambda: " completed " in ann("ps", "--search", first).stdout)
    assert "warning" not in ann.run(*OPTIONS, "--from", first, "true").stderr
    ann("fetch", first)


def test_a_sweep_that_has_timed_out_is_told_to_continue(ann):
    said = ann.run(*OPTIONS, "--timeout", "2s", "--each", "secs=600", "sleep", "{secs}", code=1).stderr
    assert f"`ciro run --from {ann.name} COMMAND` continues" in said


def test_fetch_all_gets_each_unfetched_run_and_sweep_of_its_client(ann):
    single = ann.run(*OPTIONS, "--detach", "python", "train.py", "7").stdout.strip()
    sweep = ann.run(*OPTIONS, "--detach", "--each", "seed=1,2", "python", "train.py", "{seed}").stdout.strip()
    until(lambda: ann("ps", "--state", "completed").stdout.count(" completed ") == 3)
    assert "`ciro fetch --all`" in ann("ps").stderr
    ann("fetch", "--all")
    assert [ann.fetched(name)["model.txt"] for name in (single, f"{sweep}/seed=2")] == ["7.0", "2.0"]
    assert "no unfetched runs" in ann("fetch", "--all").stderr


def test_the_same_command_takes_over_the_options_and_needs_the_secrets(ann, lab):
    lab.devnet.administer("worker", "trust", lab.first.shown()["id"])
    options = [*OPTIONS, "--trusted", "--timeout", "1h1s", "--gpus", "1", "--env", "RATE=2", "--secret", "TOKEN"]
    with webhook() as (url, texts):
        ann.run(*options, "--notify", url, "python", "train.py", "3", TOKEN="x")
        until(lambda: texts)
    first = ann.name
    assert texts == [f"The run `{first}` has completed."]
    again = ["run", "--from", first, "--memory", "300m", "--name", f"{first}b", "python", "train.py"]
    assert "had the secret TOKEN" in ann(*again, "3", code=125).stderr
    assert "had --gpus 1" in ann(*again, "4", code=125).stderr
    taken = "--gpus 1 --cpus 0.2 --timeout 3601s --trusted --no-packages --env RATE=2 --secret TOKEN\n"
    assert taken in ann(*again, "3", TOKEN="y").stderr
    job = lab.job(f"{first}b")
    assert (job["resources"]["ram_mb"], job["timeout_secs"], job["callback"]) == (300, 3601, None)
    ann.run(*OPTIONS, "--trusted", "--secret", "TOKEN", "--each", "n=1,2", "sh", "-c", "echo ${TOKEN}{n} >n", TOKEN="z")
    assert ann.fetched(f"{ann.name}/n=2") == {"n": "z2\n"}


# It is killed before its request number argv[1], or makes that request invalid. Each run is a request of its own.
FAULTY = """
import os, sys
from ciro._command.main import main
from ciro._runs import sweep_submission
number, fault, send = int(sys.argv[1]), sys.argv[2], sweep_submission._send
async def faulty(transport, key, batch):
    if batch[0]["name"].endswith(f".{number}"):
        batch = [{**batch[0], "priority": 99}] if fault == "refused" else os._exit(9)
    return await send(transport, key, batch)
sweep_submission._BATCH_BYTES, sweep_submission._AT_ONCE, sweep_submission._send = 1, 1, faulty
sys.exit(main(sys.argv[3:]))
"""


def with_fault(user, number, fault, *arguments):
    command = ["python", "-c", FAULTY, str(number), fault, *arguments]
    return subprocess.run(
        command, cwd=user.project, env=user.env, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )


def test_the_same_command_completes_an_interrupted_sweep_and_a_refusal_cancels_the_others(ann):
    line = ["run", "-d", *OPTIONS, "--gpus", "1", *ann.waits, "--each", "seed=1..4", "python", "train.py", "{seed}"]
    assert with_fault(ann, 3, "killed", *line).returncode == 9
    completed = ann(*line)
    first = completed.stdout.strip()
    assert "interrupted after 2 runs" in completed.stderr
    assert column(table(ann, first), "run") == [f"{first}.{number}" for number in (1, 2, 3, 4)]
    assert "4 runs of" in ann("cancel", first).stderr

    assert "a run was refused, so the others are cancelled: priority" in with_fault(ann, 2, "refused", *line).stderr
    assert column(json.loads(ann("results", "--json").stdout), "state") == ["cancelled"] * 3
    last = ann(*line).stdout.strip()
    assert last != first and len(table(ann, last)) == 4
    ann("cancel", last)


def test_an_address_that_the_leader_may_not_call_is_refused_with_the_operators_key(tmp_path):
    with running(tmp_path / "net", 1, "--workers", 0, CIRO__CALLBACKS__ALLOW_PRIVATE="false") as devnet:
        for host in ("127.0.0.1", "localhost"):
            (tmp_path / host).mkdir()
            refused = User(devnet, tmp_path / host).run("--notify", f"http://{host}:1/", "true", code=125).stderr
            assert "callbacks.allow_private" in refused and "code:" not in refused


@pytest.mark.long
def test_each_combination_has_one_result_and_one_bill_after_the_leader_a_worker_and_the_client_are_killed(tmp_path):
    with gpu_lab(tmp_path, nodes=3) as lab:
        pcs, user = [lab.pc(name) for name in ("attic", "cellar")], lab.user("ann")
        user.write({"train.py": TRAIN})
        line = ["--gpus", "1", "--each", "seed=1..30", "python", "train.py", "{seed}"]
        with user.running(*OPTIONS, *line) as client:
            until(lambda: "[3/30]" in client.shown())
            pcs[0].process.kill()
            pcs[0].process.wait()
            pcs[0].start()
            lab.devnet("kill-leader")
            until(lambda: "[10/30]" in client.shown())
        user("logs", "-f", user.name, code=None)
        user("run", "--retry", user.name)
        assert column(table(user, user.name), "loss") == list(range(1, 31))
        query = ["--node", ",".join(lab.devnet.urls()), "--json", "job", "list", "--tag", user.name, "--state", "all"]
        jobs = json.loads(lab.devnet.cli(*query, **user.env))["jobs"]
        completed = [job for job in jobs if job["state"] == "completed"]
        assert len(completed) == len({str(job["sweep"]["values"]) for job in completed}) == 30
        assert all(len(job["shares"]) == 1 for job in completed)
        assert not any(int(job["owed"] or 0) for job in jobs if job["state"] != "completed")
