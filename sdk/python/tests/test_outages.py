"""A cluster that is away for longer than the client's patience, and a node that freezes."""

import contextlib
import json
import os
import socket
import subprocess
import threading
import time
from pathlib import Path

import pytest
from conftest import until
from proxy import Proxy

from ciro import ApiError, Client, Unreachable, _frozen
from ciro._functions import executor

WAITS = "The executor waits for it"


class Link(Proxy):
    def __init__(self, node):
        super().__init__(node, up=lambda data: self.passed(data), down=lambda data: self.answered(data))
        self.is_down, self.change = False, lambda data: data

    def passed(self, data):
        return None if self.is_down else data

    def answered(self, data):
        return None if self.is_down else self.change(data)

    def cut(self):
        self.is_down = True
        self.break_all()


@pytest.fixture
def link(devnet):
    with Link(devnet.urls()[0]) as link:
        yield link


def jobs_of(cli, tag):
    return json.loads(cli("--json", "job", "list", "--tag", tag, "--state", "all").stdout)["jobs"]


def gated(gate):
    def call(number):
        while not os.path.exists(gate):
            time.sleep(0.05)
        return number

    return call


def refusal(status, code):
    body = json.dumps({"code": code, "detail": code}).encode()
    return lambda _: b"HTTP/1.1 %d No\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s" % (status, len(body), body)


@pytest.mark.long
def test_futures_outlast_an_outage_and_each_call_is_one_job(link, cli, tmp_path, caplog):
    def cut_at_acceptance(data):
        return link.cut() if b'"status":201' in data else data

    tag, call = tmp_path.name, gated(str(tmp_path / "go"))
    with Client(link.url, patience=0.1) as ciro, ciro.executor(3, tags=[tag]) as pool:
        running = pool.submit(call, 0)
        until(lambda: any(job["state"] == "running" for job in jobs_of(cli, tag)))
        link.change = cut_at_acceptance
        unanswered = pool.submit(call, 1)
        until(lambda: link.is_down)
        unsent = pool.submit(call, 2)
        until(lambda: WAITS in caplog.text)
        Path("go").touch()
        cli("job", "wait", "--tag", tag)
        link.is_down, link.change = False, lambda data: data
        assert [future.result(120) for future in (running, unanswered, unsent)] == [0, 1, 2]
    assert len(jobs_of(cli, tag)) == 3
    assert caplog.text.count(WAITS) == 1 and "client.jobs(key).cancel()" in caplog.text


@pytest.mark.parametrize("end", ["abort", "token_expired"])
def test_an_executor_that_gives_up_names_the_job(link, ciro, cli, tmp_path, caplog, monkeypatch, end):
    monkeypatch.setattr(executor, "_ABORT_SECS", 0.2)
    with Client(link.url, patience=0.1) as away, away.executor(1, tags=[tmp_path.name]) as pool:
        future = pool.submit(gated(str(tmp_path / "go")), 7)
        (job,) = until(lambda: [job for job in jobs_of(cli, tmp_path.name) if job["state"] == "running"])
        until(lambda: all(it.id for it in pool._unfinished()))
        if end == "abort":
            link.cut()
            pool.abort()
            assert "calls may not be cancelled" in caplog.text and job["id"] in caplog.text
        else:
            link.change = refusal(401, end)
            link.break_all()
        error = future.exception(120)
    assert isinstance(error, Unreachable if end == "abort" else ApiError)
    assert error.accepted == [job["id"]] and f"job {job['id']} continues" in str(error)
    Path("go").touch()
    assert eval(str(error).partition("fetch:")[2].splitlines()[0], {"client": ciro}) == [[7]]


def test_a_wait_that_ends_without_a_leader_names_its_jobs(link):
    with Client(link.url, patience=0.1) as ciro:
        jobs = ciro.map("nobody", ["a", "b"])
        link.change = refusal(503, "no_leader")
        link.break_all()
        with pytest.raises(ApiError, match="no_leader") as raised:
            list(jobs.results())
        link.change = lambda data: data
        jobs.cancel()
    assert raised.value.accepted == [job.id for job in jobs]


def test_a_line_of_ciro_sh_outlasts_an_outage_and_job_wait_names_its_job(link, cli, tmp_path):
    line = f"until [ -e $(echo {str(tmp_path / 'go').encode().hex()} | perl -ne 'chomp; print pack q(H*), $_') ]"
    options = f"--node {link.url} --patience 0 --tag {tmp_path.name}"
    command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-sh"), "-c", f"{line}; do sleep 0.05; done; echo ok > out"]
    with subprocess.Popen(command, env={**os.environ, "CIRO_SH": options}, stderr=subprocess.PIPE, text=True) as shell:
        try:
            (job,) = until(lambda: [job for job in jobs_of(cli, tmp_path.name) if job["state"] == "running"])
            link.cut()
            assert any("keeps waiting" in said for said in shell.stderr)
            said = cli("--patience", "0", "job", "wait", job["id"], node=link.url, code=3).stderr
        finally:
            Path("go").touch()
            link.is_down = False
    assert (shell.returncode, Path("out").read_text()) == (0, "ok\n")
    assert f"job wait {job['id']}" in said


def test_a_wait_outlasts_an_outage_until_its_timeout(link, ciro, cli, tmp_path):
    (job,) = ciro.map("nobody", [""], tags=[tmp_path.name])
    link.cut()
    cli("--patience", "0", "job", "wait", job.id, "--wait-timeout", "1", node=link.url, code=3)
    program = [Path(os.environ["CIRO_BIN_DIR"], "ciro-coordinator"), "--node", link.url, "--patience", "0"]
    command = [*program, "job", "wait", "--tag", tmp_path.name, "--wait-timeout", "2m"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as waiting:
        said = waiting.stderr.readline()
        job.cancel()
        link.is_down = False
        assert "waits for the cluster" in said and "waits for the cluster" not in waiting.stderr.read()
    assert waiting.returncode == 5


def test_an_unreachable_node_is_described_without_python_objects():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with Client(f"https://127.0.0.1:{unused.getsockname()[1]}", patience=0) as ciro:
            with pytest.raises(Unreachable, match=r"Cannot connect to host [\d.:]+ \[Connect call failed"):
                ciro.submit("noop")


@pytest.fixture
def short_silence(monkeypatch):
    for name in ["_QUIET_SECS", "_HEAD_START_SECS", "_MARGIN_SECS"]:
        monkeypatch.setattr(_frozen, name, 0.1)
    # Only the watch can end a request.
    monkeypatch.setattr("ciro._transport._SILENCE_SECS", 3600)


@pytest.mark.parametrize("is_waiting", [False, True])
def test_a_frozen_node_is_left_when_another_one_answers(devnet, ciro, short_silence, is_waiting):
    thawed = threading.Event()
    thawed.set()
    with Proxy(devnet.urls()[0], down=lambda data: thawed.wait() and data) as first:
        with Client([first.url, devnet.urls()[1]]) as client:
            (job,) = client.map("nobody", [""])
            thawed.clear()
            (ciro.job(job.id) if is_waiting else job).cancel()
            assert job.wait(120) == "cancelled"
        thawed.set()


def test_a_slow_link_is_not_taken_for_a_frozen_node(devnet, ciro, short_silence):
    def slowly(data):
        time.sleep(0.5)
        return data

    requests, job = [], ciro.submit("noop")
    with contextlib.ExitStack() as stack:
        links = [Proxy(url, lambda data: requests.append(data) or data, slowly) for url in devnet.urls()[:2]]
        client = stack.enter_context(Client([stack.enter_context(link).url for link in links]))
        assert client.job(job.id).info()["id"] == job.id
    assert sum(data.startswith(b"GET /jobs/") for data in requests) == 1
