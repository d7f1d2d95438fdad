"""`ciro login`, and the login that it shares with `ciro-coordinator`."""

import json
import os
import pty
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from test_following import Server, cli, said

from ciro._login import login_path, stored_login

LOGIN = [sys.executable, "-m", "ciro", "login"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("login") / "node")
    try:
        yield server.start()
    finally:
        server.switch_off()


def token_of(node, name):
    return node("token", "create", "--name", name, "--can", "submit")


def test_an_invitation_in_a_mail_replaces_the_login_of_the_other_program(node):
    cli("login", node("invite", "old"))
    line = node("invite", "ben")
    mail = f"Dear Ben,\r\n> {line[:70]}\r\n> {line[70:]}\r\nRegards"
    assert f"logged in to {node.url} as ben, with these rights: " in said(*LOGIN, mail)
    assert login_path().stat().st_mode & 0o077 == 0
    assert node.id in json.loads(login_path().with_suffix(".members").read_text())["members"]
    cli("job", "list")

    # Both programs have the account's key, so each may use the line again.
    first = stored_login()
    assert "as ben" in cli("login", line)
    assert stored_login() == first


def test_a_second_machine_is_told_two_ways_that_both_work(node, monkeypatch, tmp_path):
    line = node("invite", "cy")
    said(*LOGIN, line)
    first = login_path().read_bytes()
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "second"))
    refusal = said(*LOGIN, line, code=125)
    assert "ciro-coordinator/login from the first" in refusal and "--client-only --same-person" in refusal
    login_path().write_bytes(first)
    assert "you have no runs" in said(*LOGIN[:-1], "ps")
    assert "as cy" in said(*LOGIN, node("invite", "cy", "--client-only", "--same-person"))


def test_move_is_a_command_of_ciro(node):
    said(*LOGIN, node("invite", "dan"))
    entry_point = "import sys; from ciro._command.main import main; sys.exit(main())"
    assert "as dan" in said(sys.executable, "-c", entry_point, "move", node.url)
    said(sys.executable, "-c", entry_point, "move", code=2)


@pytest.mark.long
def test_the_line_comes_from_a_file_or_from_standard_input(node):
    Path("mail.txt").write_text(f"Grüße\n{node('invite', 'eva')}\n", encoding="utf-16")
    assert "as eva" in said(*LOGIN, "--invitation-file", "mail.txt")
    assert "as kim" in said(*LOGIN, "-", input=f"Hello\n{node('invite', 'kim')}")
    login_path().write_text("{")
    assert "as lea" in said(*LOGIN, input=node("invite", "lea"))


def test_a_token_is_stored_only_if_the_node_knows_it_and_never_crosses_plain_http(node):
    token = token_of(node, "pasted")
    assert "as pasted" in said(*LOGIN, f"{node.url}/", input=f"{token}\n")
    first = stored_login()
    assert first.urls == [node.url]
    said(*LOGIN, input=token[:-4] + "1111", code=125)
    # This address is not one of loopback, and yet leads to the test's own node.
    assert "the token was not sent" in said(*LOGIN, f"http://0.0.0.0:{node.ports[0]}", input=token, code=125)
    assert stored_login() == first


@pytest.mark.long
def test_a_wrong_input_keeps_the_login_and_is_not_repeated(node, monkeypatch, tmp_path):
    line, token = node("invite", "max"), token_of(node, "kept")
    said(*LOGIN, node.url, input=token)
    for arguments, expected in [
        ([line[:-5]], "incomplete"),
        ([node("invite", "pc", "--worker-only")], "only for a worker"),
        (["Dear Max, here it is"], "no invitation"),
        (["--invitation-file", line], "the invitation itself"),
        (["--invitation-file", "missing"], "cannot read"),
        ([token], "a secret is in the place"),
        ([], "neither an invitation nor a token"),
    ]:
        answer = said(*LOGIN, *arguments, input="", code=125)
        assert expected in answer and line[10:40] not in answer and token not in answer
    assert stored_login().token == token

    said(*LOGIN, line)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "other"))
    said(*LOGIN, line, code=125)
    assert stored_login() is None


@pytest.mark.long
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_prompt_hides_the_line_and_ends_at_the_first_ctrl_c(node, is_interrupted):
    keyboard, terminal = pty.openpty()
    with subprocess.Popen(LOGIN, stdin=terminal, stdout=terminal, stderr=terminal, start_new_session=True) as login:
        shown = b""
        while b"token: " not in shown:
            shown += os.read(keyboard, 1000)
        if is_interrupted:
            login.send_signal(signal.SIGINT)
        else:
            os.write(keyboard, f"{node('invite', 'typed')}\n".encode())
        assert (login.wait(60) != 0) == is_interrupted
    os.write(terminal, b"end")
    while b"end" not in shown:
        shown += os.read(keyboard, 1000)
    os.close(keyboard)
    os.close(terminal)
    assert b"ciro_j_" not in shown and b"Traceback" not in shown
    assert (stored_login() is None) == is_interrupted
