"""What a job sees of a PC, what it keeps there, and what comes back."""

import http.server
import os
import re
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import until
from run_user import TRAINER, write
from sandbox_lab import ADDRESS, sandbox_lab

from ciro import Client

long = pytest.mark.long
MIB = 1 << 20
# It holds a port, a file in each of its directories and a secret, until the test lets it end.
NEIGHBOUR = """
import os, socket, time
server = socket.create_server(("127.0.0.1", 6006))
for directory in (".", "/tmp", "/var/tmp", "/dev/shm", os.path.expanduser("~/.cache")):
    open(f"{directory}/of-cy", "w").write("weights")
print("listening", *sorted(name for name in os.listdir("/dev") if "nvidia" in name), flush=True)
time.sleep(600)
"""
CALLS = """
import os, sys, ciro
@ciro.Client().function(keep_warm=1)
def uses():
    sys.calls = getattr(sys, "calls", 0) + 1
    return os.path.getsize(os.path.expanduser("~/.cache/uses")), sys.calls
print(uses.remote(), uses.remote())
"""
SPLIT = """
import os, pathlib, shutil, tempfile
os.mkdir("data/val")
os.rename("data/train/2 \u00e9.txt", "data/val/2.txt")
pathlib.Path("data/dog").rename("data/val/dog")
for name in ("old", "anew"):
    shutil.rmtree(f"data/{name}")
os.mkdir("data/anew")
open("data/anew/7.txt", "w").close()
for name in ("gone.json", "gone.py"):
    os.remove(name)
os.mkdir("subset")
os.symlink(os.path.abspath("data/train/1.txt"), "subset/one")
with tempfile.NamedTemporaryFile("w", delete=False) as file:
    file.write("weights")
os.replace(file.name, "model")
"""
SEARCH = """
find / -path /proc -prune -o -path /sys -prune -o -path /usr -prune -o -path /opt -prune -o \
  \\( -name of-cy -o -name 'worker.*' -o -type s -o -name 'nvidia[0-9]' \\) -print 2>/dev/null
grep -las hunter[2] /proc/*/environ /proc/*/cmdline
grep -las 'neighbou[r].py' /proc/*/cmdline
python -c 'import socket; socket.create_server(("127.0.0.1", 6006))'
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with sandbox_lab(tmp_path_factory.mktemp("lab")) as lab:
        lab.nas = lab.root / "nas"
        write(lab.nas, {"set/a.txt": "from the NAS"})
        lab.first = lab.pc("first", [lab.nas])
        yield lab


@pytest.fixture
def user(lab):
    return lab.user(f"user-{time.monotonic_ns()}")


def shown(user, script, *options, **how):
    return user.run("--no-packages", *options, "sh", "-c", script, **how).stdout


def client_of(lab, user):
    return Client(lab.devnet.urls(), token=user.env["CIRO_TOKEN"])


def test_a_job_finds_nothing_of_another_client_or_of_the_worker_also_through_ssh(lab, user):
    cy = lab.user("cy")
    cy.write({"neighbour.py": NEIGHBOUR})
    cy.env["KEY"] = "hunter2"
    with cy.running("--no-packages", "--gpus", "1", "--secret", "KEY", "python", "neighbour.py") as neighbour:
        until(lambda: re.search("listening.*\n", neighbour.shown()))
        assert "listening nvidia1 nvidiactl" in neighbour.shown()
        assert shown(user, SEARCH, "--gpus", "1") == "/dev/nvidia0\n"
        user.run("--no-packages", "--detach", "sleep", "600")
        assert user("ssh", user.name, "--", SEARCH).stdout == ""
        assert user("ssh", user.name, "--", "sh -lc 'pwd; command -v python'").stdout.split() == [
            "/work/outputs/nets",
            "/work/.ciro-venv/bin/python",
        ]
        user("cancel", user.name)
        cy("cancel", cy.name)


def test_a_job_reaches_the_lan_and_names_but_not_the_loopback(lab, user):
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        # This sends nothing.
        probe.connect((ADDRESS, 9))
        own_address = probe.getsockname()[0]
    with http.server.HTTPServer((own_address, 0), http.server.BaseHTTPRequestHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        port = int(lab.devnet.urls()[0].rpartition(":")[2])
        program = f"""if True:
            import socket
            print(socket.gethostbyname("nas.example"), socket.gethostbyname(socket.gethostname())[:4])
            for place in [("{own_address}", {server.server_port}), ("127.0.0.1", {port}), ("198.51.100.2", {port})]:
                with socket.socket() as one:
                    one.settimeout(5)
                    print(one.connect_ex(place) == 0)
        """
        printed = user.run("--no-packages", "python", "-c", program).stdout
        server.shutdown()
    assert printed.split() == [ADDRESS, "127.", "True", "False", "False"]


def test_a_run_feels_like_one_at_home(user):
    user.write({"data/a.txt": "a", "data/b.txt": "b", "data/c.txt": "c", "train.py": ""})
    for words in (
        ["init", "-b", "topic/x"],
        ["-c", "user.name=a", "-c", "user.email=a@b", "commit", "--allow-empty", "-m."],
    ):
        subprocess.run(["git", *words], cwd=user.project, check=True, capture_output=True)
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=user.project, text=True).strip()
    script = """set -e
        git rev-parse HEAD --show-toplevel; git branch --show-current; find data -type f | wc -l; nvidia-smi -L
        mkdir val; mv data/a.txt val; chmod u+w data/b.txt; echo changed >data/b.txt; echo beside >data/index
        mkdir /tmp/torchinductor_x; echo junk >/tmp/torchinductor_x/k; echo model >$0; echo var >/var/tmp/v
        ln -s $PWD/data/index latest
        for place in /model /etc/model /dev/model /usr/model /work/files/.ciro-code/model; do
            ! touch $place 2>/dev/null || exit
        done
    """
    done = user.run("--no-packages", "sh", "-c", script, "/tmp/a-model-of-a-test.pt")
    assert done.stdout.split() == [commit, "/work/outputs/nets", "topic/x", "3", "stand-in"]
    assert user.fetched() == {
        **{"val/a.txt": "a", "data/b.txt": "changed\n", "data/index": "beside\n", "latest": "beside\n"},
        **{"ciro-tmp/a-model-of-a-test.pt": "model\n", "ciro-tmp/var-tmp/v": "var\n"},
    }
    assert "ciro-tmp/ has what it has left in /tmp" in done.stderr and "warning" not in done.stderr
    first = user.name
    assert shown(user, "cat data/*") == "abc"
    assert shown(user, "cat /var/tmp/v data/b.txt", "--from", first) == "var\nchanged\n"


def test_what_a_run_has_moved_removed_or_linked_stays_so_in_the_runs_that_continue_it(lab, user):
    names = ["train/1.txt", "train/2 \u00e9.txt", "dog/3.txt", "old/deep/4.txt", "anew/5.txt", "anew/sub/6.txt"]
    user.write({f"data/{name}": name for name in names} | {"gone.json": "{}", "gone.py": "", "split.py": SPLIT})
    state = "find data subset gone.json 2>/dev/null | sort; cat subset/* model"
    done = user.run("sh", "-c", f"python split.py && cp model /tmp/uv-vis.csv && {state}")
    assert "links to data files" in done.stderr and "ciro-tmp/uv-vis.csv" in user.fetched()
    assert "data/val/dog/3.txt" in done.stdout and done.stdout.endswith("train/1.txtweights")
    for _ in range(2):
        assert shown(user, f"test -e gone.py && {state}", "--from", user.name) == done.stdout
    user("rm", "--yes", user.name)
    assert shown(user, state, "--from", user.name) == done.stdout


def test_each_client_keeps_its_own_cache_for_runs_and_functions(lab, user):
    count = "echo >>~/.cache/uses; wc -l <$XDG_CACHE_HOME/uses"
    assert [shown(user, count), lab.shell(user, count).stdout] == ["1\n", "2\n"]
    user.write({"calls.py": CALLS})
    called = subprocess.run([sys.executable, "calls.py"], cwd=user.project, env=user.env, capture_output=True)
    assert (called.stdout, called.stderr) == (b"(2, 1) (2, 2)\n", b"")
    assert lab.shell(lab.user("another"), count).stdout == "1\n"
    assert [shown(user, count, "--fresh-cache"), shown(user, count)] == ["1\n", "2\n"]
    lab.first.order("clear-cache")
    assert shown(user, count) == "1\n" and user.fetched() == {}


def test_a_lab_directory_is_read_on_the_pc_that_offers_it(lab, user):
    (user.project / "data").symlink_to(lab.nas / "set")
    done = user.run("--no-packages", "sh", "-c", f"cat data/a.txt; ! touch {lab.nas}/new 2>/dev/null")
    assert done.stdout == "from the NAS" and user.fetched() == {}
    assert "read on the worker" in done.stderr and "warning" not in done.stderr and "data, read" not in done.stderr
    assert user.job()["sandbox"]["directories"] == [str(lab.nas)]
    user.write({"read.sh": f"cat {lab.nas}/set/a.txt"})
    (user.project / "data").unlink()
    assert user.run("--no-packages", "sh", "read.sh").stdout == "from the NAS"
    assert user.job()["sandbox"]["directories"] == [str(lab.nas)]
    for words in (["--needs", "/nas/other", "true"], ["cat", "/nas/other/a.txt"]):
        said = user.run("--no-packages", *words, code=125).stderr
        assert "--data /nas/other" in said and "offer_dirs" in said


def test_variables_signals_and_limits_hold_only_inside(lab, user):
    assert shown(user, "echo $CUDA_VISIBLE_DEVICES", "--gpus", "1", "--env", "CUDA_VISIBLE_DEVICES=0") == "0\n"
    assert shown(user, "ls /dev | grep -c nvidia; true") == "0\n"
    # Each program that starts with these variables writes a file there, if it can.
    tracing = ["--env", "LD_DEBUG=files", "--env", f"LD_DEBUG_OUTPUT={lab.first.data}/trace"]
    assert lab.shell(user, "true", *tracing).returncode == 0 and not list(lab.first.data.glob("trace*"))
    assert lab.shell(user, "ulimit -v", kind="limited").stdout == "102400\n"
    assert "exit code 139" in lab.shell(user, "kill -SEGV $$", "--max-attempts", "1").stderr
    assert lab.shell(user, "exec bash -c 'exec > >(sleep 0.3; cat); echo late'").stdout == "late\n"


@long
def test_saves_and_a_cancel_work_in_a_sandbox(user):
    user.write({"train.py": TRAINER, "data/model": "whole"})
    half = "chmod u+w data/model; exec 3>data/model; printf half >&3; exec python train.py"
    with user.running("--no-packages", "--save-every", "1s", "sh", "-c", half) as run:
        assert "data/model" in until(lambda: user.until_saved().get("left_out"))
        until(lambda: "epoch 3" in run.shown())
        user("cancel", user.name)
        assert run.wait() == 130
    assert int(user.fetched()["interrupted.txt"]) >= 3


@long
def test_a_port_of_a_sandbox_is_forwarded(user):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = ["python", "-m", "http.server", "--bind", "127.0.0.1", "6006"]
    with user.running("--no-packages", "--port", f"6006:{port}", *server) as run:
        until(lambda: subprocess.run(["curl", "-sf", "--noproxy", "*", f"127.0.0.1:{port}"]).returncode == 0)
        user("cancel", user.name)
        run.wait()


@long
def test_the_jobs_of_a_killed_worker_end_and_their_files_are_saved_at_its_next_start(lab, user):
    def sleepers():
        return subprocess.run(["pgrep", "-f", "^sleep 98765"], capture_output=True).stdout

    script = "echo model >model; echo draft >/tmp/draft; env -i setsid sleep 98765 & sleep 2; echo new >late; wait"
    with user.running("--no-packages", "--save-every", "1s", "sh", "-c", script) as run:
        user.until_saved()
        until(lambda: list(lab.first.data.glob("work/*/outputs/project/late")) and sleepers())
        lab.first.process.kill()
        until(lambda: not sleepers(), seconds=1)
        lab.first.process.wait()
        lab.first.start()
        assert run.wait() == 125
    assert user.fetched() == {"model": "model\n", "late": "new\n", "ciro-tmp/draft": "draft\n"}


@long
def test_a_run_goes_only_to_the_pc_whose_directory_answers(tmp_path):
    with sandbox_lab(tmp_path) as lab:
        nas, user = lab.root / "nas", lab.user("ann")
        nas.mkdir()
        pcs = [lab.pc("one"), lab.pc("two", [nas]), lab.pc("three")]
        assert "is empty, or not mounted" in until(lambda: pcs[1].status()["causes"])[0]["detail"]
        assert "no worker offers" in user.run("--needs", nas, "true", code=125).stderr
        with (nas / "set").open("wb") as file:
            file.truncate(200 * 10**9)
        until(lambda: any(it["directories"] for kind in user.get("/job-types")["job_types"] for it in kind["offers"]))
        for _ in range(3):
            done = user.run("--no-packages", "stat", "-c%s", nas / "set")
            assert int(done.stdout) == 200 * 10**9 and "runs on two" in done.stderr and "upload" not in done.stderr


@long
def test_the_cache_of_an_idle_client_makes_room_and_temporary_files_give_way_to_the_model(tmp_path):
    with sandbox_lab(tmp_path, CIRO__FILES__STORE_MB="30") as lab:
        pc, ann, ben = lab.pc("pc", CIRO_WORKER__LIMITS__DISK_MB="60"), lab.user("ann"), lab.user("ben")
        shown(ann, f"head -c {30 * MIB} /dev/zero >~/.cache/model")
        until(lambda: pc.status()["disk"]["client_caches_bytes"] >= 30 * MIB)
        script = f"head -c {40 * MIB} /dev/urandom >/tmp/scratch; echo model >model; sleep 7"
        said = ben.run("--no-packages", "sh", "-c", script, code=125).stderr
        assert "has completed" in said and "/tmp and /var/tmp were dropped" in said
        assert ben.fetched() == {"model": "model\n"} and shown(ann, "ls -A ~/.cache/") == ""


@long
def test_without_a_sandbox_the_types_are_not_offered_and_the_owner_is_told_the_fix(tmp_path):
    with sandbox_lab(tmp_path) as lab:
        pc, user = lab.pc("pc"), lab.user("ann")
        pc.stop()
        hide = f'mount --bind /dev/null {os.path.realpath("/usr/bin/slirp4netns")} && exec "$@"'
        pc.start("unshare", "--mount", "sh", "-c", hide, "sh")
        until(lambda: "install the packages bubblewrap and slirp4netns" in pc.order("status").stdout)
        assert lab.shell(user, "true", "--wait-timeout", "2s").returncode != 0
        subprocess.run(["nsenter", "-m", "-t", str(pc.process.pid), "umount", "/usr/bin/slirp4netns"], check=True)
        assert lab.shell(user, "echo fixed").stdout == "fixed\n"


@long
def test_2000_starts_four_at_a_time(tmp_path):
    with sandbox_lab(tmp_path) as lab:
        pc, user = lab.pc("pc", CIRO_WORKER__WORKER__MAX_PARALLEL_JOBS="4"), lab.user("ann")
        script = b"grep -c tap0 /proc/net/route"
        with client_of(lab, user) as ciro, ThreadPoolExecutor(8) as pool:
            jobs = list(pool.map(lambda _: ciro.submit("sh", script), range(2000)))
            assert {(job.result().text, job.info()["attempt"]) for job in jobs} == {("2\n", 1)}
        until(lambda: not list(pc.data.glob("work/*-*")))


LEFT_FILES = """
import os, tempfile, ciro
from pathlib import Path
@ciro.Client().function(writes=["out"])
def write(name):
    Path(tempfile.mkdtemp(), "scratch").write_text("")
    (path := Path(name).expanduser()).parent.mkdir(parents=True, exist_ok=True)
    path.write_text("text")
    return path if name == "out/a" else None
for name in ["out/a", "~/.cache/own", "~/a", "/tmp/a", "a", os.path.abspath("out/b")]:
    try: print(write.remote(name))
    except ciro.RemoteError as error: print(error.code)
"""


@long
def test_a_function_that_leaves_a_file_in_its_sandbox_fails(lab, user):
    user.write({"left.py": LEFT_FILES})
    printed = subprocess.check_output([sys.executable, "left.py"], cwd=user.project, env=user.env, text=True)
    assert printed.split() == ["out/a", "None", *["differs"] * 4]
