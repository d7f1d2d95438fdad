"""The iterables, values, threads and processes that Python programs have."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import numpy
import pytest
from conftest import until
from proxy import Proxy
from tqdm import tqdm

from ciro import AsyncClient, Client


def python(devnet, script, **options):
    env = {**os.environ, "CIRO_NODE": devnet.urls()[0]}
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", f"if True:{script}"]
    done = subprocess.run(command, env=env, capture_output=True, timeout=1200, **options)
    # On a busy machine, the client explains why a job waits.
    said = [line for line in done.stderr.decode().splitlines() if " waits: " not in line]
    assert (done.returncode, said) == (0, [])
    return done.stdout.decode()


def reused(texts):
    buffer = bytearray()
    for text in texts:
        Path("chunk").write_bytes(text)
        buffer[:] = text
        yield from [Path("chunk"), buffer]


def test_each_input_is_read_before_the_next_is_made(ciro, devnet):
    async def with_asyncio():
        async with AsyncClient(devnet.urls()) as client:
            return [await result.read() async for result in (await client.map("cat", reused(texts))).results()]

    texts = [b"a", b"b" * 300_000, b"c" * 300_000, b"d"]
    expected = [text for text in texts for _ in range(2)]
    assert [result.content for result in ciro.map("cat", reused(texts)).results()] == expected
    assert asyncio.run(with_asyncio()) == expected


@pytest.mark.long
def test_a_generator_of_large_inputs_takes_little_memory(devnet):
    script = """
        import ciro, hashlib, pathlib, re
        peak = lambda: int(re.search(r"VmHWM:\\s*(\\d+)", pathlib.Path("/proc/self/status").read_text())[1]) >> 10
        inputs = lambda: (number.to_bytes(4, "big") * 1_000_000 for number in range(1000))
        client, before = ciro.Client(), peak()
        for result, given in zip(client.map("sha256", inputs()).results(), inputs(), strict=True):
            assert result.text.split()[0] == hashlib.sha256(given).hexdigest()
        print(peak() - before)
    """
    more = int(python(devnet, script))
    print(more, "MiB more")
    assert more < 100


def test_any_iterable_may_use_the_client(ciro):
    texts = tqdm((result.content for result in ciro.map("cat", ["a b", "c"]).results()), disable=True)
    assert [result.text for result in ciro.map("wordcount", texts).results()] == ["2\n", "1\n"]


def test_an_exception_tells_which_jobs_exist_and_how_to_continue(ciro):
    inputs = [b""] * 520 + [Path("gone")]
    with pytest.raises(FileNotFoundError) as raised:
        ciro.map("noop", inputs)
    Path("gone").touch()
    jobs = ciro.map("noop", inputs, key=raised.value.key)
    assert [job.id for job in jobs[:500]] == raised.value.accepted
    jobs.wait()


@pytest.mark.long
@pytest.mark.parametrize(("call", "during", "count"), [("map", b"POST /jobs/batch", 500), ("run", b"GET /events", 1)])
def test_ctrl_c_tells_which_jobs_exist(devnet, cli, caplog, call, during, count):
    def interrupt(data):
        if during in data:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        return data

    with Proxy(devnet.urls()[0], up=interrupt) as proxy, Client(proxy.url) as client:
        submit = getattr(client, call)
        with pytest.raises(KeyboardInterrupt) as raised:
            submit("nobody", [b""] * 2000 if call == "map" else b"", tags=[call])
    existing = json.loads(cli("--json", "job", "cancel", "--tag", call).stdout)["jobs"]
    assert {job["id"] for job in existing} == set(raised.value.accepted) and len(existing) == count
    assert raised.value.key in caplog.text


def test_jobs_go_through_a_process_pool_and_a_pipe_is_an_input(devnet):
    script = """
        import ciro, gc, multiprocessing, pathlib
        def start():
            global client
            client = ciro.Client()
            gc.collect()
        def count(job):
            return client.map("wordcount", [job.result().content])
        start()
        first = client.submit("cat", pathlib.Path("/dev/stdin")).id
        with multiprocessing.get_context("fork").Pool(2, start) as pool:
            print(pool.apply(count, [client.job(first)])[0].result().text, client.run("cat", "parent").text)
    """
    assert python(devnet, script, input=b"ab " * 100_000).split() == ["100000", "parent"]


def test_followed_logs_hold_up_no_other_request(devnet):
    async def follow(job):
        return [line async for line in job.logs(follow=True)]

    async def story(url):
        async with AsyncClient(url) as client:
            job = await client.submit("nobody")
            following = asyncio.gather(*(follow(job) for _ in range(90)))
            await asyncio.to_thread(until, lambda: b"".join(sent).count(b"follow=true") >= 90)
            await job.info()
            assert b"next_offset" not in b"".join(received), "no follower had to end first"
            await job.cancel()
            await following

    sent, received = [], []
    with Proxy(devnet.urls()[0], lambda it: sent.append(it) or it, lambda it: received.append(it) or it) as proxy:
        asyncio.run(story(proxy.url))


def test_ordinary_values_are_taken(ciro, cli, devnet, monkeypatch):
    options = {"priority": numpy.int64(7), "max_price": numpy.int64(10**18), "tags": {"a"}, "after": None}
    job = ciro.submit("compress", memoryview(b""), files={"a": bytearray(1)}, env={"LEVEL": 9}, **options)
    assert (job.wait(), job.info()["priority"], job.info()["env"]) == ("completed", 7, {"LEVEL": "9"})
    assert ciro.job(job.id).result(timeout=0).size == job.result(timeout=0).size
    spec = json.dumps({"type": "nobody", "payload": "", "env": {"LEVEL": 9}})
    same = cli("job", "submit", "--spec", "-", "--idempotency-key", "run 1", input=spec).stdout.strip()
    assert ciro.submit("nobody", env={"LEVEL": "9"}, key="run 1").id == same
    with Proxy(devnet.urls()[0]) as proxy:
        monkeypatch.setenv("CIRO_PROXY", proxy.url.removeprefix("http://"))
        assert job.info()["id"] == job.id and len(proxy.sockets) > 1
