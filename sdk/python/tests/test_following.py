"""Logins and workers follow their cluster: to new members, and to a backup that is restored at another address."""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import until

from ciro import ApiError, CiroError, Client, VerificationError

DIGEST = "2cf24dba"
RUN = ["--patience", "60", "job", "run", "--type", "sha256", "--payload", "hello"]


def program(name):
    return str(Path(os.environ["CIRO_BIN_DIR"], name))


def said(*command, code=0, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, **options)
    assert code in (None, done.returncode), done.stdout + done.stderr
    return done.stdout + done.stderr


def cli(*arguments, **options):
    return said(program("ciro-coordinator"), *arguments, **options)


def worker(*arguments, **options):
    """With --data-dir, so that no service of this machine is touched."""
    return said(program("ciro-worker"), "--data-dir", Path("worker").resolve(), *arguments, **options)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class Server:
    """The node of a closed cluster."""

    def __init__(self, name):
        self.data, self.process = Path(name).resolve(), None
        self.id = cli("identity", "--data-dir", self.data).split()[0]
        self.take_ports(free_port(), free_port())

    def take_ports(self, api, mesh):
        self.ports, self.url = (api, mesh), f"https://{self.id}@127.0.0.1:{api}"
        self.multiaddr = f"/ip4/127.0.0.1/tcp/{mesh}/p2p/{self.id}"

    def start(self, *options):
        settings = {"API__BIND": f"127.0.0.1:{self.ports[0]}", "NETWORK__P2P_PORT": str(self.ports[1])}
        settings |= {"CLUSTER__CLOSED": "true", "CLUSTER__TOKENS": "required", "NETWORK__MDNS_ENABLED": "false"}
        env = {**os.environ, **{f"CIRO__{key}": value for key, value in settings.items()}}
        with self.data.with_suffix(".log").open("a") as log:
            command = [program("ciro-coordinator"), "start", "--data-dir", self.data, *options]
            self.process = subprocess.Popen(command, env=env, stdout=log, stderr=log)
        until(lambda: '"ready": true' in cli(f"--local={self.data}", "--json", "status", code=None))
        return self

    def __call__(self, *arguments):
        command = [program("ciro-coordinator"), f"--local={self.data}", "--patience", "60", *arguments]
        return subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL).strip()

    def voters(self):
        return sum(it["voter"] for it in json.loads(self("--json", "cluster", "list"))["members"])

    def switch_off(self):
        if self.process:
            self.process.kill()
            self.process.wait()


@pytest.fixture
def server():
    with contextlib.ExitStack() as stack:

        def make(name):
            made = Server(name)
            stack.callback(made.switch_off)
            return made

        stack.callback(worker, "stop", code=None)
        yield make


def join(line, *options, **more):
    return worker("join", line, "--run", "sha256", "--yes", *options, **more)


def learned():
    return Path("config/ciro-coordinator/login.members").read_text()


def restored(server, backup):
    new = server("restored")
    cli("cluster", "restore", backup, "--data-dir", new.data, "--members", new.multiaddr)
    return new


@pytest.mark.long
def test_clients_and_workers_continue_with_added_servers_when_the_first_is_off(server, monkeypatch, tmp_path):
    first = server("first").start()
    line, other_line = first("invite", "ben"), first("invite", "eva")
    join(line)
    cli("login", line)
    login = Path("config/ciro-coordinator/login").read_bytes()
    with monkeypatch.context() as eva:
        eva.setenv("XDG_CONFIG_HOME", str(tmp_path / "eva"))
        notebook = Client(other_line)

    added = [server(name).start("--invitation", first("cluster", "invite")) for name in ["second", "third"]]
    until(lambda: first.voters() == 3)
    until(
        lambda: (
            cli(f"--local={first.data}", "invite", "kim", "--same-person").count(
                "clients on other machines cannot reach"
            )
            == 3
        )
    )
    until(lambda: cli("job", "list") and all(it.url in learned() for it in added))
    of_eva = tmp_path / "eva/ciro-coordinator/login.members"
    until(lambda: notebook.run("sha256", "a") and all(it.url in of_eva.read_text() for it in added))
    until(lambda: all(it.id in Path("worker/coordinators.json").read_text() for it in added))

    first.switch_off()
    # A stranger takes the first server's address, and must not stop anybody.
    stranger = server("stranger")
    stranger.take_ports(first.ports[0], free_port())
    stranger.start()
    assert DIGEST in cli(*RUN)
    assert json.loads(learned())["first"] in [it.url for it in added]
    for client in [notebook, Client(), Client(line)]:
        with client:
            assert DIGEST in client.run("sha256", "hello").text
    assert Path("config/ciro-coordinator/login").read_bytes() == login
    cli("logout")
    assert not list(Path("config/ciro-coordinator").iterdir())


@pytest.mark.long
def test_one_command_moves_the_login_and_the_running_worker_to_a_restored_cluster(server):
    old = server("old").start()
    line = old("invite", "ben")
    join(line)
    cli("login", line)
    job = cli("job", "submit", "--type", "sha256", "--payload", "hello").split()[0]
    old("cluster", "backup", "backup")
    assert "left as it is" in worker("move", Server("unused").multiaddr)
    process = json.loads(Path("worker/worker.json").read_text())
    old.switch_off()

    new = restored(server, "backup")
    new.take_ports(old.ports[0], new.ports[1])
    new.start()
    refusal = cli(*RUN, code=3)
    assert "ciro-coordinator move" in refusal and new.id not in refusal
    with Client() as ciro, pytest.raises(VerificationError, match="`ciro move"):
        ciro.run("sha256")
    until(lambda: "ciro-coordinator move" in worker("status"))

    other = server("other").start()
    files = [Path("config/ciro/worker.toml"), Path("config/ciro-coordinator/login")]
    before = [it.read_bytes() for it in files]
    refusal = cli("move", other.url, other.multiaddr, code=4)
    assert "the login was not moved" in refusal and "has not admitted it" in refusal
    refusal = cli("move", new.url.replace(new.id, old.id), new.multiaddr.replace(new.id, old.id), code=3)
    assert refusal.count("othing was sent to it") == 2 and new.id not in refusal
    assert [it.read_bytes() for it in files] == before

    command = new("cluster", "address").split()[1:]
    assert "The worker has moved" in cli(*command)
    assert DIGEST in cli(*RUN) and job in cli("--json", "job", "list", "--state", "all")
    assert json.loads(Path("worker/worker.json").read_text()) == process, "the same process with the same key"
    assert old.id not in files[0].read_text() + files[1].read_text() + learned()
    assert files[0].stat().st_mode & 0o077 == 0
    with Client(line) as ciro:
        assert DIGEST in ciro.job(job).result().text
    cli(*command)


@pytest.mark.long
def test_a_node_at_a_new_address_is_recognised_by_its_peer_id(server):
    node = server("node").start()
    line = node("invite", "ben")
    join(line)
    Client(line)
    node.switch_off()
    # This worker starts while its cluster is away, so it does not even know the network's name.
    worker("stop")
    config = Path("config/ciro/worker.toml")
    waiting = subprocess.Popen([program("ciro-worker"), "--config", config], stderr=subprocess.DEVNULL)
    until(lambda: "none has answered since the start" in worker("status", code=None))
    node.take_ports(free_port(), free_port())
    node.start()

    cli("--node", node.url, "job", "list")
    with Client(node.url) as ciro:
        job = ciro.submit("sha256", "hello")
    assert "token_missing" in cli("--node", f"http://127.0.0.1:{node.ports[0]}", "job", "list", code=4)

    addresses = node("cluster", "address").split()[2:]
    move = [sys.executable, "-m", "ciro", "move"]
    assert "token_unknown" in said(*move, server("other").start().url, code=4)
    said(*move, f"http://127.0.0.1:{node.ports[0]}", code=2)
    assert "as ben" in said(*move, *addresses)
    worker("move", *addresses)
    assert DIGEST in cli("job", "wait", job.id) + cli("job", "result", job.id)
    worker("stop")
    assert waiting.wait() == 0


@pytest.mark.long
def test_a_copied_machine_is_warned_and_the_loser_of_a_line_keeps_no_worker(server, tmp_path):
    node = server("node").start()
    line = node("invite", "ben")
    assert "copy of another machine" not in join(line) + join(line, "--overwrite")
    assert "copy of another machine" in join(node("invite", "eva"), "--overwrite")

    # The loser has checked the line, and waits at its first question while the winner uses it.
    line, data = node("invite", "kim"), tmp_path / "loser"
    command = [program("ciro-worker"), "--data-dir", data, "join", line, "--run", "sha256"]
    env = {**os.environ, "XDG_CONFIG_HOME": str(tmp_path / "loser's config")}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, env=env, text=True, **pipes) as loser:
        next(text for text in loser.stdout if "answers" in text)
        join(line, "--overwrite")
        assert "switched off again" in loser.communicate("\n" * 20)[0]
    assert loser.returncode == 1
    said(program("ciro-worker"), "--data-dir", data, "stop", code=1)


def test_an_invitation_is_found_in_a_message_and_no_error_shows_it(server, caplog):
    node = server("node").start()
    line = node("invite", "ben")
    quoted = "\r\n".join(f"> {part}" for part in re.findall(".{1,60}", line))
    messages = [f"`{line}`", f"_{line}_", f"Hi Ben,\n\n{quoted}\n> \n> Ana\n-- \nLab", line.replace("_", "\\_") + "."]
    for message in messages:
        Client(message)
        assert "as ben" in cli("login", message)
        assert "as ben" in cli("login", "-", input=message)
    assert not caplog.records
    assert "sha256: works" in join(messages[2])

    cut, secret = f"Use `{line[:-9]}`. Bye", line[20:50]
    errors = [cli("login", *words, code=2) for words in [[cut], cut.split(), [line[:15], line[15:]], [f"- {line}"]]]
    errors += [cli(flag, f"> {line}", "status", code=2) for flag in ["--node", "--token-file"]]
    errors += [cli("login", "--invitation-file", cut, code=2), cli("move", line, code=2)]
    errors += [worker("join", *words, code=2) for words in [[cut], cut.split()]]
    errors += [worker("--coordinator", line, code=2), worker("setup", "--overwrite", "--coordinator", line, code=2)]
    for named in [cut, [node.url, cut], f"{line} or {node('invite', 'eva')}"]:
        with pytest.raises(CiroError, match="invalid_invitation") as raised:
            Client(named)
        errors.append(str(raised.value))
    assert not [error for error in errors if secret.lower() in error.lower()]

    node("uninvite", "ben")
    with Client(line) as ciro, pytest.raises(ApiError, match="invitation_revoked"):
        ciro.run("sha256")
    assert "has given no login" in caplog.text
