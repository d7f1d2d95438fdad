"""A person enters a job with the real OpenSSH client: in a command, or with CIRO_TEST_PYTHON_IMAGE in a container."""

import contextlib
import fcntl
import os
import shutil
import signal
import socket
import subprocess
import sys
import urllib.request
from types import SimpleNamespace

import pytest
from conftest import IMAGE, PYTHON_IMAGE, running, until
from run_user import SLOW_SAVER, Terminal, User, read, write

from ciro import Client
from ciro._runs.on_worker._ciro_run import sessions

SERVER = ["python", "-m", "http.server", "--bind", "127.0.0.1"]


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("ssh"), 1, "--workers", 1, *["--containers"] * bool(IMAGE)) as devnet:
        yield devnet


@pytest.fixture(params=["container"] if PYTHON_IMAGE else ["command"])
def user(devnet, tmp_path):
    user = User(devnet, tmp_path)
    user.write({"hello.txt": "hello", "data/a": "1"})
    yield user
    for job in user.get("/jobs")["jobs"]:
        devnet.administer("job", "cancel", job["id"])


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def page_at(port, path="hello.txt"):
    with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}", timeout=30) as answer:
        return answer.read()


def test_a_command_gets_the_directory_and_the_variables_of_the_run_and_nothing_of_the_client(user):
    write(user.home, {".ssh/config": "Host *\n  ForwardAgent yes\n  SendEnv *\n  SetEnv LEAK=1\n"})
    user.run("--detach", "RATE=0.1", "sleep", "600")
    line = 'cat hello.txt; echo " $RATE [$SSH_AUTH_SOCK$LEAK$MINE]"; python -c "exit(7)"'
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind("agent")
        assert (
            user("ssh", "--", line, code=7, SSH_AUTH_SOCK=os.path.abspath("agent"), MINE="1").stdout == "hello 0.1 []\n"
        )
    assert user("ssh", user.name, "--", "printf", "%s|", "a b", "$HOME").stdout == "a b|$HOME|"
    user("cancel", user.name)
    assert f"ciro shell --from {user.name}" in user("ssh", user.name, code=125).stderr


def test_a_shell_has_a_terminal_and_its_files_come_back_at_logout(user):
    with Terminal(user, "shell", *user.new_run()) as terminal:
        terminal.type("stty size; echo mine >result; sleep 600\n", until_shown="24 91")
        terminal.interrupt()
        terminal.resize(30, 100)
        terminal.repeat("stty size\n", until_shown="30 100")
        terminal.type("exit 3\n", until_shown="has completed")
        assert terminal.wait() == 3
    assert user.fetched() == {"result": "mine\n"}


def test_exit_255_is_a_logout_and_no_broken_connection(user):
    with Terminal(user, "shell", *user.new_run()) as terminal:
        terminal.type("echo mine >result; exit 255\n")
        assert terminal.wait() == 255
    assert user.job()["state"] == "completed"
    assert user.fetched() == {"result": "mine\n"}
    assert "waits 15 minutes" not in terminal.shown and "client_loop" not in terminal.shown


def test_a_port_of_a_run_is_on_the_loopback_but_no_port_of_anybody_else(user):
    own, local, other = free_port(), free_port(), free_port()
    with socket.create_server(("127.0.0.1", 0)) as neighbour:
        taken = neighbour.getsockname()[1]
        assert "Choose another local one" in user.run("--port", str(taken), "true", code=125).stderr
        with user.running("--port", f"{own}:{local}", "--port", f"{taken}:{other}", *SERVER, str(own)) as run:
            assert until(lambda: page_at(local)) == b"hello" and page_at(other) is None
            neighbour.setblocking(False)
            with pytest.raises(BlockingIOError):
                neighbour.accept()
            until(lambda: f"port {own} of the job is at http://localhost:{local}" in run.shown())
    until(lambda: page_at(local) is None)


@pytest.mark.skipif(bool(PYTHON_IMAGE), reason="the job is a command")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
def test_a_port_of_a_job_that_is_no_run_is_forwarded_until_a_signal(devnet, user, number):
    port = free_port()
    local = free_port()
    script = f"echo hello >hello.txt; exec {sys.executable} -m http.server --bind 127.0.0.1 {port}"
    with Client(devnet.urls()) as client:
        job = client.submit("ciro_sh", script, ssh="required", metered=True)
    with user.started("ssh", job.id, "--port", f"{port}:{local}") as ssh:
        assert until(lambda: page_at(local)) == b"hello\n"
        until(lambda: "of the job is at" in ssh.shown())
        ssh.send_signal(number)
        assert ssh.wait(timeout=120) == 128 + number and "has not ended" in ssh.shown()
    assert page_at(local) is None


def test_a_forwarded_port_is_no_program_that_was_left_running(user):
    with user.running("--port", str(free_port()), "sleep", "600") as run:
        until(lambda: "of the job is at" in run.shown())
        user("cancel", user.name)
        assert run.wait() == 130 and "still running in a shell" not in run.shown()


@pytest.mark.long
def test_scp_sftp_and_forwards_work_after_ssh_config(user, tmp_path):
    config, port, local, socks = user.home / ".ssh/config", free_port(), free_port(), free_port()
    write(user.home, {".ssh/config": "Host *\n  ForwardAgent yes\n  SendEnv *\n"})
    assert user("ssh-config").stdout.startswith("Include ") and "Include" not in config.read_text()
    for _ in range(2):
        assert "which its owner could misuse: sendenv\n" in user("ssh-config", "--install").stderr
    assert config.read_text().count("Include") == 1 and config.read_text().endswith("SendEnv *\n")

    def tool(name, *arguments, **options):
        return subprocess.run([name, "-F", config, *arguments], env=user.env, check=True, timeout=300, **options)

    user.run("--detach", *SERVER, str(port))
    host = f"{user.name}.ciro"
    write(tmp_path, {"up/a b": os.urandom(3 << 20), "up/deep/c": "c"})
    tool("scp", "-r", "up", f"{host}:")
    tool("sftp", "-b", "-", host, input=b"rename up there\nget -r there down\nput up/deep/c d\n")
    tool("scp", f"{host}:d", "d")
    assert read(tmp_path / "down") == read(tmp_path / "up") and (tmp_path / "d").read_text() == "c"

    forwards = ["-N", "-L", f"{local}:127.0.0.1:{port}", "-D", str(socks)]
    with subprocess.Popen(["ssh", "-F", config, *forwards, host], env=user.env) as ssh:
        try:
            assert until(lambda: page_at(local)) == b"hello"
            curl = ["curl", "-sf", "--noproxy", "", "--socks5", f"127.0.0.1:{socks}", f"127.0.0.1:{port}/hello.txt"]
            assert subprocess.check_output(curl) == b"hello"
        finally:
            ssh.terminate()


def test_a_run_that_says_no_cannot_be_entered(user):
    user.run("--detach", "--no-ssh", "sleep", "600")
    assert "--no-ssh" in user("ssh", "--", "true", code=125).stderr


@pytest.mark.skipif(not IMAGE, reason="needs an image of BusyBox")
def test_a_container_of_busybox_from_job_submit_can_be_entered(devnet, tmp_path):
    user = User(devnet, tmp_path)
    options = ["--image", IMAGE, "--metered", "--ssh", "--name", user.name, "--cpus", "0.2"]
    job = devnet.cli("--node", devnet.urls()[0], "job", "submit", *options, "--", "sleep", "600").strip()
    with Terminal(user, "ssh", user.name) as terminal:
        terminal.type("stty size; pwd; sleep 600\n", until_shown="24 91\n/work")
        terminal.interrupt()
        terminal.type("exit 4\n", until_shown="exit 4")
        assert terminal.wait() == 4
    user("ssh-config", "--install")
    write(tmp_path, {"a": "text"})
    for ends in [["a", f"{job}.ciro:b"], [f"{job}.ciro:b", "c"]]:
        subprocess.run(["scp", "-F", user.home / ".ssh/config", *ends], env=user.env, check=True)
    assert (tmp_path / "c").read_text() == "text"
    devnet.cli("--node", devnet.urls()[0], "job", "cancel", job)


@pytest.mark.long
def test_a_foreground_program_survives_50_saves(user):
    with Terminal(user, "shell", *user.new_run(), "--save-every", "1s") as terminal:
        terminal.type(
            "python -c \"import time; [(open('log', 'a').write('.'), time.sleep(0.1)) for _ in iter(int, 1)]\"\n"
        )
        saves = set()
        while len(saves) < 50:
            saves.add(until(lambda: (saved := user.until_saved()["sha256"]) not in saves and saved))
        terminal.interrupt()
        terminal.type("exit\n", until_shown="has completed")
    assert "KeyboardInterrupt" in terminal.shown and "Stopped" not in terminal.shown


@pytest.mark.long
@pytest.mark.parametrize("run", [["shell"], ["run", "sleep", "600"]])
def test_programs_of_a_shell_may_save_at_a_cancel(user, run):
    script = "trap 'sleep 6; printf whole >behind; exit' TERM; echo training; while :; do sleep 0.1; done"
    front = 'env -i "$(command -v python)" save.py front | tee /dev/null'
    user.write({"save.py": SLOW_SAVER, "trap.sh": script})
    user(run[0], *user.new_run(), "--detach", *run[1:])
    with Terminal(user, "ssh", user.name) as terminal:
        terminal.type(f"sh -c 'bash trap.sh &'; {front}\n", until_shown="(?s)training.*training")
        user("cancel", user.name)
        terminal.wait()
    user("fetch", user.name)
    assert user.fetched() == {"front": "whole", "behind": "whole"} and "it is cancelled" in terminal.shown


@pytest.mark.long
@pytest.mark.skipif(bool(PYTHON_IMAGE) or not shutil.which("tmux"), reason="needs tmux in the job")
def test_a_program_in_tmux_may_save_at_the_logout(user):
    user.write({"save.py": SLOW_SAVER})
    with Terminal(user, "shell", *user.new_run()) as terminal:
        terminal.type("tmux new -d 'python save.py model'\n")
        terminal.repeat("tmux capture-pane -p\n", until_shown="training")
        terminal.type("exit\n", until_shown="got SIGINT: python")
        assert terminal.wait() == 0
    assert user.fetched() == {"model": "whole"}


@pytest.mark.long
def test_a_shell_whose_connection_breaks_leaves_its_run_waiting(user):
    with Terminal(user, "shell", *user.new_run()) as terminal:
        terminal.type("echo kept >result; echo $((6 * 7))\n", until_shown="42")
        terminal.type("\r~.", until_shown="waits 15 minutes")
        assert terminal.wait() == 255
    assert user("ssh", "--", "cat result").stdout == "kept\n"
    user("cancel", user.name)
    user("fetch")
    assert user.fetched() == {"result": "kept\n"}


def test_the_runner_of_a_shell_ends_only_when_nobody_is_connected(tmp_path, monkeypatch):
    polls = []

    def pass_time(_):
        polls.append(None)
        if len(polls) == 20:
            connection.close()

    monkeypatch.setattr(sessions, "time", SimpleNamespace(sleep=pass_time))
    monkeypatch.setattr(sessions, "signal", SimpleNamespace(signal=lambda *_: None, SIGUSR1=0, SIGTERM=0))
    monkeypatch.setattr(sessions, "_reap_orphans", lambda: None)
    with open(tmp_path / ".ciro-connected", "w") as connection:
        fcntl.flock(connection, fcntl.LOCK_SH)
        assert sessions.Host().wait(str(tmp_path), idle_secs=1) == 0
    assert len(polls) == 24
