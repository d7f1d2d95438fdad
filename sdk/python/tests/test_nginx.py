"""Both clients behind a real nginx with its default limits, which sends each request to the next of three nodes."""

import getpass
import hashlib
import os
import signal
import socket
import subprocess
import threading
from pathlib import Path

import pytest
from conftest import until
from proxy import Proxy

from ciro import ApiError, Client


@pytest.fixture(scope="module")
def nginx(devnet, tmp_path_factory):
    directory = tmp_path_factory.mktemp("nginx")
    servers = "".join(f"server {url.removeprefix('http://')};" for url in devnet.urls())
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    # The socket keeps the port from others, and does not listen.
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{holder.getsockname()[1]}"
        site = f"upstream all {{ {servers} }} server {{ listen {address}; location / {{ proxy_pass http://all; }} }}"
        http = f"http {{ access_log off; {paths} {site} }}"
        (directory / "conf").write_text(f"daemon off; user {getpass.getuser()}; pid pid; events {{}} {http}")
        command = ["nginx", "-p", directory, "-c", "conf", "-e", "errors"]
        with subprocess.Popen(command, env={"PATH": f"{os.environ['PATH']}:/usr/sbin"}) as process:
            until((directory / "pid").exists)
            yield f"http://{address}"
            process.terminate()


@pytest.mark.parametrize("size", [10_000_000, pytest.param(100_000_000, marks=pytest.mark.long)])
def test_a_large_file_goes_up_and_down(nginx, cli, size):
    first, second = os.urandom(size), os.urandom(size)
    with Client(nginx) as client:
        assert client.run("cat", first).content == first
    Path("in").write_bytes(second)
    cli("job", "run", "--type", "cat", "in", "--output", "out", node=nginx)
    assert Path("out").read_bytes() == second


@pytest.mark.long
def test_a_map_has_the_same_jobs_with_and_without_the_proxy(nginx, ciro, cli):
    inputs = [os.urandom(100_000) for _ in range(20)]
    with Client(nginx) as client:
        jobs = client.map("cat", inputs, key="through nginx")
        assert [result.content for result in jobs.results()] == inputs
    assert [job.id for job in ciro.map("cat", inputs, key="through nginx")] == [job.id for job in jobs]
    Path("almost").write_text("a " * 450_000)
    assert cli("job", "run", "--type", "wordcount", "almost", node=nginx).stdout == "450000\n"


def test_logs_and_ends_arrive_while_jobs_run(nginx, cli):
    with Client(nginx) as client:
        job = client.submit("sh", f"echo ready; until [ -e {Path.cwd()}/go ]; do sleep 0.05; done")
        assert next(job.logs(follow=True)) == "ready"
        Path("go").touch()
        assert job.wait() == "completed"
    assert cli("job", "logs", "-f", job.id, node=nginx).stdout == "ready\n"


def test_any_node_knows_the_offset_and_reports_wrong_bytes(devnet):
    def call(node, method, suffix="", body=None, **query):
        with Client(urls[node]) as client:
            request = client._twin._transport.call(method, path + suffix, {"size": len(data), **query}, body=body)
            return client._loop.run(request)

    data, urls = os.urandom(2_000_000), devnet.urls()
    path = f"/files/{hashlib.sha256(data).hexdigest()}"
    call(0, "PUT", body=data[:1000])
    assert call(1, "PUT", body=data[500:3000], offset=500)["offset"] == 3000
    until(lambda: call(2, "POST", "/upload")["offset"] == 3000)
    for offset, code in [(3001, "upload_offset"), (3000, "digest_mismatch")]:
        with pytest.raises(ApiError, match=code):
            call(2, "PUT", body=bytes(len(data) - offset), offset=offset)


@pytest.mark.parametrize("option", [["--output", "out"], ["--output-dir", "."]])
def test_ctrl_c_during_a_download_leaves_no_file(devnet, ciro, option):
    def stall(data):
        if b"/output " in data:
            asked.set()
            return b""
        return data

    job, asked = ciro.run("cat", os.urandom(400_000)).job_id, threading.Event()
    with Proxy(devnet.urls()[0], up=stall) as proxy:
        command = ["ciro-coordinator", "--node", proxy.url, "job", "result", job, *option]
        with subprocess.Popen(command) as process:
            assert asked.wait(120) and os.listdir()
            process.send_signal(signal.SIGINT)
    assert (process.returncode, os.listdir()) == (130, [])
