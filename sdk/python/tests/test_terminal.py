"""The command line in a pseudo-terminal of 80 columns."""

import contextlib
import fcntl
import os
import pty
import re
import struct
import subprocess
import termios
from pathlib import Path

import pytest


@pytest.fixture
def terminal(devnet):
    def run(line, code=0, **env):
        screen, side = pty.openpty()
        fcntl.ioctl(side, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
        command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-coordinator"), *line.split()]
        env = {**os.environ, "CIRO_NODE": url, "TERM": "xterm", "NO_COLOR": "1", **env}
        process, shown = subprocess.Popen(command, stdout=side, stderr=side, env=env), b""
        os.close(side)
        # The end of a terminal is an error.
        with contextlib.suppress(OSError):
            while part := os.read(screen, 4096):
                shown += part
        os.close(screen)
        text = shown.decode().replace("\r\n", "\n")
        print(f"$ {line}\n{text}")
        assert process.wait() == code
        return text

    url = devnet.urls()[0]
    return run


def test_the_usual_commands_fit_and_take_names_and_short_ids(ciro, cli, devnet, terminal):
    script = "echo 'moov atom not found' >&2; exit 1"
    failed = ciro.submit("sh", script, name="clip-0004.mov", retry={"max_attempts": 1})
    waiting = ciro.submit("sha265", bytes(1 << 21), name="a rather long name/" * 4)
    worker = ciro.run("sh", "true", name="intro.mov").worker_id[-8:]
    failed.wait()
    expected = {
        "job get clip-0004.mov": "clip-0004.mov  failed\nexit code 1\n  moov atom not found",
        f"job get {waiting.id[-8:]}": "sha256?",
        "job list --state all --since 1h --limit 1000": "clip-0004.mov",
        "job list --state failed -s CLIP-0004": "moov atom not found",
        "job explain clip-0004.mov": "Attempts",
        f"job explain {waiting.id[-8:]}": worker,
        f"job logs {failed.id[-8:]}": "moov atom",
        "job summary": "no worker fits",
        "job types": "sha256",
        "worker list": worker,
        f"worker get {worker}": "Reputation",
        "cluster list": "leader",
        "file list --limit 1000": "2097152",
        "health": "This node is",
        "status": "Workers",
    }
    for line, text in expected.items():
        shown = terminal(line)
        assert text in shown and "\x1b" not in shown and max(map(len, shown.splitlines())) <= 80
    assert "\x1b[31mfailed" in terminal("job get clip-0004.mov", NO_COLOR="")
    assert cli("job", "list").stdout.split()[:4] == ["ID", "TYPE", "STATE", "PRIORITY"]
    assert "token" not in terminal(f"--local={devnet.directory}/node-1/data worker trust {worker}", code=4)
    terminal(f"job cancel {waiting.id[-8:]}")
    ciro.run("sh", "true", name="intro.mov")
    assert "matches several jobs" in terminal("job result intro.mov", code=4)


def test_escape_sequences_and_binary_reach_a_terminal_only_with_raw(ciro, cli, terminal):
    titled, binary = (ciro.run("sh", f"printf '{text}'").job_id for text in [r"\033]0;title\007text", r"a\0b"])
    assert terminal(f"job result {titled}") == "text\n"
    assert terminal(f"job result {titled} --raw") == cli("job", "result", titled).stdout == "\x1b]0;title\x07text"
    assert "--output FILE" in terminal(f"job result {binary}")
    Path("titled").write_text("\x1b]0;title\x07text")
    assert terminal(f"file get {cli('file', 'put', 'titled').stdout[:14]}", TERM="dumb") == "text\n"


def test_errors_name_flags_and_help_is_short(ciro, cli, terminal):
    refusal = terminal("job submit -t sh --payload true --max-attempts 0", code=4)
    assert "--max-attempts" in refusal and "/docs" not in refusal
    assert "--state all" in terminal("job cancel-all", code=4)
    assert re.search("Commands:\n +run", terminal("job", code=2))
    assert len(terminal("job run -h")) * 2 < len(terminal("job run --help"))
    job = cli("job", "submit", "-t", "sh", "--payload", "true", "--timeout", "10m", "--deadline", "2h").stdout.strip()
    assert ciro.job(job).info()["timeout_secs"] == 600
