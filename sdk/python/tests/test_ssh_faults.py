"""An open shell and forwarded ports while nodes die and tokens end."""

import json

import pytest
from conftest import running, until
from run_user import Terminal, User
from test_ssh import SERVER, free_port, page_at

pytestmark = pytest.mark.long


def test_a_shell_survives_the_leader_and_its_background_process_survives_its_node(tmp_path):
    with running(tmp_path / "network", 5, "--workers", 1) as devnet:
        user, nodes = User(devnet, tmp_path), devnet.nodes()
        number, follower = next((at, node) for at, node in enumerate(nodes, 1) if node["role"] == "follower")
        user.env["CIRO_NODE"] = f"{follower['api']},{user.env['CIRO_NODE']}"
        user.run("--detach", "sleep", "600")
        with Terminal(user, "ssh", user.name) as terminal:
            terminal.type("mark=41; nohup sleep 601 >/dev/null & echo $! >pid; echo $((mark + 1))\n", "42")
            devnet("kill-leader")
            until(lambda: any(node["role"] == "leader" for node in devnet.nodes()))
            terminal.type("echo $((mark + 2))\n", "43")
            devnet("kill", number)
            assert terminal.wait() == 255 and "connect again" in terminal.shown
        assert user("ssh", "--", "tr '\\0' ' ' </proc/$(cat pid)/cmdline").stdout == "sleep 601 "
        assert user.job()["attempt"] == 1
        user("cancel", user.name)


def test_a_shell_whose_node_dies_leaves_its_run_waiting(tmp_path):
    with running(tmp_path / "network", 1, "--workers", 1) as devnet:
        user = User(devnet, tmp_path)
        user.write({"hello.txt": "hello"})
        with Terminal(user, "shell", *user.new_run()) as terminal:
            terminal.type("echo $((6 * 7))\n", "42")
            devnet("kill", 1)
            devnet("start", 1)
            assert terminal.wait() == 255 and "waits 15 minutes" in terminal.shown
        assert user.job()["state"] == "running"
        user("cancel", user.name)


def test_forwarded_ports_come_back_after_a_restart_of_the_node_until_the_job_ends(tmp_path):
    with running(tmp_path / "network", 1, "--workers", 1) as devnet:
        user = User(devnet, tmp_path)
        user.write({"hello.txt": "hello"})
        port = free_port()
        local = free_port()
        user.run("--detach", *SERVER, str(port))
        with user.started("ssh", user.name, "--port", f"{port}:{local}") as ssh:
            assert until(lambda: page_at(local)) == b"hello"
            devnet("kill", 1)
            until(lambda: ssh.poll() is not None or "keeps trying" in ssh.shown())
            devnet("start", 1)
            until(lambda: ssh.poll() is not None or "connected again" in ssh.shown())
            assert page_at(local) == b"hello"
            user("cancel", user.name)
            assert ssh.wait(timeout=120) == 0 and "has ended: it is cancelled" in ssh.shown()


def test_ports_beside_a_shell_outlast_a_restart_of_the_node(tmp_path):
    with running(tmp_path / "network", 1, "--workers", 1) as devnet:
        user = User(devnet, tmp_path)
        user.write({"hello.txt": "hello"})
        port, local = free_port(), free_port()
        user.run("--detach", *SERVER, str(port))
        with Terminal(user, "ssh", user.name, "--port", f"{port}:{local}") as terminal:
            assert until(lambda: page_at(local)) == b"hello"
            devnet("kill", 1)
            until(lambda: "the shell has lost its connection" in terminal.shown)
            devnet("start", 1)
            assert until(lambda: page_at(local)) == b"hello"
            terminal.type("\x03")
            assert terminal.wait() == 130


def test_forwarding_ends_if_it_is_refused_at_first_or_loses_its_token(tmp_path):
    with running(tmp_path / "network", 1, "--workers", 1, "--secure") as devnet:
        user = User(devnet, tmp_path)
        user.write({"hello.txt": "hello"})
        user.env["CIRO_TOKEN"] = devnet.administer("token", "create", "--name", "ann", "--can", "submit")
        reader = devnet.administer("token", "create", "--name", "reader", "--can", "read")
        user.run("--detach", "sleep", "600")
        job = json.loads(devnet.administer("--json", "job", "get", user.name))["id"]
        forward = ["ssh", job, "--port", str(free_port())]
        assert "ciro: error: " in user(*forward, code=255, CIRO_TOKEN=reader).stderr
        with user.started(*forward) as ssh:
            until(lambda: "of the job is at" in ssh.shown())
            devnet.administer("token", "revoke", user.env["CIRO_TOKEN"].split("_")[2])
            assert ssh.wait(timeout=120) == 255
        devnet.administer("job", "cancel", job)


def test_only_the_jobs_own_client_enters_and_only_while_its_token_is_valid(tmp_path):
    with running(tmp_path / "network", 1, "--workers", 1, "--secure") as devnet:
        user = User(devnet, tmp_path)
        rights = {"ann": "submit", "ben": "submit", "reader": "read", "chief": "admin"}
        tokens = {
            name: devnet.administer("token", "create", "--name", name, "--can", it) for name, it in rights.items()
        }
        user.env["CIRO_TOKEN"] = tokens.pop("ann")
        user.run("--detach", "sleep", "600")
        job = json.loads(devnet.administer("--json", "job", "get", user.name))["id"]
        for token in tokens.values():
            assert user("ssh", job, "--", "echo inside", code=None, CIRO_TOKEN=token).stdout == ""
        own = user.env["CIRO_TOKEN"].split("_")[2]
        with Terminal(user, "ssh", user.name) as terminal:
            terminal.type("echo $((6 * 7))\n", "42")
            devnet.administer("token", "revoke", own)
            assert terminal.wait() == 255
        (entered,) = (line for line in devnet.administer("audit").splitlines() if "job_ssh" in line)
        assert own in entered and job in entered
        devnet.administer("job", "cancel", job)
