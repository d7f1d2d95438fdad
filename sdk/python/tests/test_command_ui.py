"""`ciro ui`: who gets an answer from its port, and what passes through it. tests/ui/runs.test.js has a browser."""

import contextlib
import hashlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from conftest import until
from proxy import Proxy
from test_following import Server, cli, said

from ciro._login import stored_login

UI = [sys.executable, "-m", "ciro", "ui"]


class Ui:
    def __init__(self, process):
        self.process = process
        port, self.code = re.fullmatch(r"http://127.0.0.1:(\d+)/enter#(\w+)\n", process.stdout.readline()).groups()
        self.port, self.secret = int(port), None

    @contextlib.contextmanager
    def open(self, path, method="GET", body=None, **headers):
        own = {"Authorization": f"Bearer {self.secret}"} if self.secret else {}
        headers = {**own, **{name.replace("_", "-"): value for name, value in headers.items()}}
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=120)) as connection:
            connection.request(method, path, body, headers)
            with connection.getresponse() as answer:
                yield answer

    def status(self, *arguments, **headers):
        with self.open(*arguments, **headers) as answer:
            return answer.status

    def json(self, *arguments, **headers):
        with self.open(*arguments, **headers) as answer:
            return json.load(answer)

    def enter(self):
        granted = self.json("/enter", "POST", X_Ciro_Code=self.code)
        self.secret = granted["secret"]
        return granted["page"]

    def submit(self, **job):
        return self.json("/jobs", "POST", json.dumps(job), Content_Type="application/json")


@contextlib.contextmanager
def serving(*arguments, **variables):
    env = {**os.environ, "BROWSER": "true", **variables}
    with subprocess.Popen([*UI, *arguments], env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as ui:
        try:
            yield Ui(ui)
            ui.send_signal(signal.SIGINT)
            assert ui.communicate(timeout=60)[1].splitlines()[1:] == []
            assert ui.returncode == 0
        finally:
            ui.kill()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    server = Server(tmp_path_factory.mktemp("ui") / "node")
    try:
        yield server.start()
    finally:
        server.switch_off()


def test_only_the_holder_of_the_link_acts_as_the_invited_person(node):
    cli("login", node("invite", "ben"))
    with serving() as ui:
        for path in ["/access/me", "/health", "/metrics", "/ui/../jobs", "/ui/%2e%2e/jobs", "/ui/..%2fjobs", "//jobs"]:
            assert ui.status(path) == 401, path
        assert ui.status("/access/me", Authorization=f"Bearer {ui.code}") == 401
        for code in ["", "0" * 32, "é"]:
            assert ui.status("/enter", "POST", X_Ciro_Code=code) == 401
        assert ui.status("/enter", "POST", X_Ciro_Code=ui.code, Origin="http://other.test") == 403
        assert ui.status("/", Content_Length="many") == 400
        with ui.open("/") as page:
            assert "connect-src 'self';" in page.headers["Content-Security-Policy"]
            assert not any(name.startswith(("X-Ciro", "Set-Cookie")) for name in page.headers)

        assert ui.enter() == "#/"
        assert stored_login().token not in ui.secret
        assert ui.submit(type="render", payload="")["client"] == "ben"
        assert ui.status("/enter", "POST", X_Ciro_Code=ui.code, Authorization="") == 401
        assert ui.status("/enter", "POST", X_Ciro_Code=ui.code) == 200

        # Through `ssh -L`, the browser may use another port.
        assert ui.status("/jobs", Host="localhost:9", Origin="http://localhost:9") == 200
        for host in ["other.test", f"localhost.other.test:{ui.port}"]:
            assert ui.status("/jobs", Host=host, Origin=f"http://{host}") == ui.status("/", Host=host) == 403
        for origin in ["null", "http://127.0.0.1:9"]:
            assert ui.status("/jobs", Origin=origin) == ui.status("/jobs", "OPTIONS", Origin=origin) == 403

        node("token", "revoke", stored_login().token.split("_")[2])
        assert ui.status("/jobs") == 401


def test_without_tokens_it_turns_to_the_next_node_and_repeats_no_write(devnet):
    sent = []

    def break_at_write(data):
        sent.append(data)
        return None if data.startswith(b"POST") else data

    url = devnet.urls()[0]
    with Proxy(url, up=break_at_write) as first, serving(CIRO_NODE=f"{first.url},{url}") as ui:
        ui.enter()
        job = {"type": "noop", "payload": "", "name": "not repeated"}
        assert ui.submit(**job)["code"] == "unreachable"
        assert ui.json("/jobs?state=all&name=not+repeated")["jobs"] == []
        assert ui.secret.encode() not in b"".join(sent)
        with ui.open("/events") as events:
            job_id = ui.submit(**job)["id"]
            assert any(job_id.encode() in line for line in events)


@pytest.mark.long
def test_it_leaves_a_silent_node_and_a_broken_download_stays_broken(devnet):
    is_thawed, has_frozen = threading.Event(), threading.Event()

    def freeze(data):
        return data if not has_frozen.is_set() or is_thawed.wait() else None

    url = devnet.urls()[0]
    with Proxy(url, up=freeze) as first, Proxy(url) as second, serving(CIRO_NODE=f"{first.url},{second.url}") as ui:
        ui.enter()
        has_frozen.set()
        assert ui.status("/status") == 200
        is_thawed.set()
        with ui.open("/events") as events, pytest.raises((http.client.IncompleteRead, ConnectionError)):
            second.break_all()
            events.read()


@pytest.mark.long
def test_a_large_file_passes_in_both_directions_with_little_memory(node):
    cli("login", node("invite", "eva"))
    content = os.urandom(1 << 20) * 256
    path = f"/files/{hashlib.sha256(content).hexdigest()}"
    with serving() as ui:
        ui.enter()
        assert ui.json(f"{path}?size={len(content)}", "PUT", content, Content_Type="application/octet-stream")["stored"]
        with ui.open(path) as whole:
            assert whole.read() == content
        with ui.open(path, Range="bytes=5-9") as part:
            assert (part.status, part.read()) == (206, content[5:10])
        # The browser may leave in the middle.
        for seconds in [0, 1]:
            with ui.open(path) as left:
                assert left.read(1 << 20) == content[: 1 << 20]
                time.sleep(seconds)
        with socket.create_connection(("127.0.0.1", ui.port)) as upload:
            head = f"PUT /files/{'1' * 64}?size=9 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n"
            upload.sendall(f"{head}Authorization: Bearer {ui.secret}\r\n\r\nhalf".encode())
            assert ui.status("/status") == 200
        assert ui.status("/status") == 200
        peak_kb = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{ui.process.pid}/status").read_text())
        assert not peak_kb or int(peak_kb[1]) < 128 * 1024


@pytest.mark.long
def test_a_name_opens_the_newest_run_and_mistakes_are_told_in_the_terminal(node):
    assert "token" in said(*UI, code=125, env={**os.environ, "CIRO_NODE": node.url})
    cli("login", node("invite", "kim"))
    job = {"type": "python3_11", "payload": "", "name": "brave-owl"}
    run = {**job, "save_every_secs": 600, "run": {"project": "demo", "command": "true"}}
    with serving() as ui:
        ui.enter()
        _, newest, plain = (ui.submit(**it)["id"] for it in (run, run, job))
    for argument, job_id in [("brave-owl", newest), (plain, plain)]:
        with serving(argument) as ui:
            assert ui.enter() == f"#/jobs/{job_id}"
    assert "you have no run with the name" in said(*UI, "other", code=125)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "cannot listen" in said(*UI, "--port", str(taken.getsockname()[1]), code=125)


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="this acts as a second user")
def test_the_code_in_the_arguments_of_the_browser_works_for_no_other_user(devnet):
    browser, link = Path("browser").resolve(), Path("link").resolve()
    browser.write_text(f'#!/bin/sh\necho "$1" >{link}\n')
    browser.chmod(0o755)
    with serving(CIRO_NODE=devnet.urls()[0], BROWSER=str(browser)) as ui:
        url, code = until(lambda: link.exists() and link.read_text().strip()).split("#")
        post = [
            "curl",
            "-q",
            "--silent",
            "--noproxy",
            "*",
            "--request",
            "POST",
            "--header",
            f"x-ciro-code: {code}",
            url,
        ]
        assert "secret" not in said(*post, user=65534, cwd="/")
        assert "secret" in said(*post)
        assert ui.enter() == "#/"
