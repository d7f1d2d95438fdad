"""A submission that waits for its result: from Python, the command line and plain HTTP, also if the answer breaks."""

import asyncio
import contextlib
import http.client
import json
import os
import random
import re
import resource
import signal
import socket
import time
import urllib.request
import uuid

import numpy
import pytest
from conftest import running, until
from proxy import Proxy

from ciro import AsyncClient, CiroError, Client, JobFailed

NEVER = {"type": "nobody", "payload": ""}
# The last request is made if a log ends before its job, to learn whether another attempt follows.
FOLLOWS = re.compile(r"follow=true|[0-9a-f]\?consistency|/explain|\?wait=terminal&timeout_secs=1$")


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("awaited"), 1, "--workers", 1) as devnet:
        yield devnet


class Recorder(Proxy):
    def __init__(self, devnet, up=lambda data: data, **options):
        self.sent = []
        super().__init__(devnet.urls()[0], up=lambda data: self.sent.append(data) or up(data), **options)

    def take_requests(self):
        """Leaves out those for the job types, and those with which a client follows the prints of a slow job."""
        sent, self.sent = b"\n".join(self.sent).decode("latin-1"), []
        found = re.findall(r"^((?:GET|POST|PUT) /\S*) HTTP", sent, re.MULTILINE)
        return [it for it in found if "/job-types" not in it and not FOLLOWS.search(it)]


@contextlib.contextmanager
def posting(devnet, path, body, prefer="await-result", **headers):
    with contextlib.closing(http.client.HTTPConnection(devnet.urls()[0].removeprefix("http://"), timeout=120)) as node:
        node.request("POST", path, json.dumps(body), {"Content-Type": "application/json", "Prefer": prefer, **headers})
        yield node.getresponse()


def submitted(cli):
    return json.loads(cli("--json", "status").stdout)["jobs_submitted_total"]


def test_the_id_comes_before_the_end_and_a_repeat_gets_both_again(devnet, ciro):
    key = {"Idempotency-Key": uuid.uuid4().hex}
    with posting(devnet, "/jobs", NEVER, "await-result=300", **key) as answer:
        job = json.loads(answer.readline())
        assert (answer.status, answer.getheader("Location"), job["state"]) == (201, f"/jobs/{job['id']}", "pending")
        ciro.job(job["id"]).cancel()
        end = json.loads(answer.read())
    assert (end["id"], end["state"], end["job"]["state"], "result" in end) == (job["id"], *["cancelled"] * 2, False)
    with posting(devnet, "/jobs", NEVER, **key) as answer:
        assert (answer.status, [json.loads(line)["state"] for line in answer]) == (200, ["cancelled"] * 2)


def test_a_batch_has_a_line_for_each_accepted_job_with_its_result_or_its_state(devnet, ciro):
    items = [{"type": "cat", "payload": "aGk="}, {"type": "cat"}]
    with posting(devnet, "/jobs/batch", items, "return=minimal, await-result=120; unknown=1") as answer:
        usual, end = map(json.loads, answer)
    assert ([item["status"] for item in usual["results"]], "job" in end) == ([201, 422], False)
    assert end["result"] == ciro.job(end["id"]).result()._twin._answer
    with posting(devnet, "/jobs/batch", [NEVER, NEVER], "await-result=0") as answer:
        usual, *ends = map(json.loads, answer)
    assert [(end["id"], end["state"]) for end in ends] == [(it["job"]["id"], "pending") for it in usual["results"]]


def test_a_wrong_preference_submits_nothing(devnet, cli):
    before = submitted(cli)
    with posting(devnet, "/jobs", NEVER, "await-result=1h") as answer:
        assert (answer.status, json.load(answer)["code"]) == (400, "invalid_header")
    assert submitted(cli) == before


def test_a_repeated_call_is_one_request_and_its_log_is_read_only_if_it_has_printed(devnet, capsys):
    with Recorder(devnet) as proxy, Client(proxy.url) as ciro:
        say = ciro.function(keep_warm=60)(lambda text: print(text, end="") or len(text))
        say.remote("")
        proxy.take_requests()
        assert (say.remote(""), proxy.take_requests()) == (0, ["POST /jobs/batch"])
        assert (say.remote("hello\n"), capsys.readouterr().out) == (6, "hello\n")
        proxy.take_requests()
        assert (ciro.run("cat", "text").text, proxy.take_requests()) == ("text", ["POST /jobs"])


def test_job_run_asks_neither_for_the_end_nor_for_the_result(devnet, cli):
    with Recorder(devnet) as proxy:
        assert cli("job", "run", "--type", "cat", "--payload", "text", node=proxy.url).stdout == "text"
        assert not [it for it in proxy.take_requests() if "/result" in it or "min_index" in it]


@pytest.mark.parametrize("lost", [b'"submitted_index"|"results"', b'"session"'], ids=["id", "result"])
def test_a_broken_answer_loses_and_doubles_nothing(devnet, cli, lost):
    armed = []

    def break_once(data):
        return armed.clear() if armed and re.search(lost, data) else data

    with Proxy(devnet.urls()[0], down=break_once) as proxy, Client(proxy.url) as ciro:
        for run in [
            lambda: ciro.run("cat", "text").text,
            ciro.function(lambda: "text").remote,
            lambda: cli("job", "run", "--type", "cat", "--payload", "text", node=proxy.url).stdout,
        ]:
            before = submitted(cli)
            armed.append(True)
            assert (run(), submitted(cli) - before, armed) == ("text", 1, [])


def test_an_answer_without_the_end_is_followed_by_the_usual_wait(devnet, cli):
    proxy = Recorder(devnet, up=lambda data: data.replace(b"await-result=10", b"await-result=00"))
    with proxy, Client(proxy.url) as ciro:
        assert ciro.function(lambda: "text").remote() == "text"
        assert [it for it in proxy.take_requests() if "/result" in it]
        with pytest.raises(JobFailed, match="exit code 3"):
            ciro.run("sh", "exit 3", retry={"max_attempts": 1})
        assert cli("job", "run", "--type", "sleep", "--payload", "0.1", node=proxy.url).stdout == "slept 0.1\n"


def test_a_silent_later_attempt_does_not_hide_the_prints_of_the_first(ciro, tmp_path, capsys):
    def die_once(mark):
        if not os.path.exists(mark):
            open(mark, "w").close()
            print("first attempt", flush=True)
            time.sleep(2)
            os.killpg(0, 9)

    ciro.function(retry={"max_attempts": 2, "initial_delay_ms": 100})(die_once).remote(str(tmp_path / "mark"))
    assert "first attempt" in capsys.readouterr().out


def test_many_waiting_calls_take_few_connections_and_end_with_their_client(devnet, ciro, tmp_path):
    async def main(proxy):
        async with AsyncClient(proxy.url) as client:
            runs = [asyncio.create_task(client.run("nobody", tags=[tmp_path.name])) for _ in range(40)]
            await asyncio.to_thread(until, lambda: b"".join(proxy.sent).count(b"POST /jobs ") == 40)
            assert b"".join(proxy.sent).count(b"await-result") == 16
        return await asyncio.gather(*runs, return_exceptions=True)

    with Recorder(devnet) as proxy:
        assert {isinstance(error, CiroError) and error.code for error in asyncio.run(main(proxy))} == {"closed"}


def test_a_client_that_is_closed_at_any_moment_of_its_submissions_ends_them_all(devnet):
    async def main(turns):
        async with AsyncClient(devnet.urls()[0]) as client:
            runs = [asyncio.create_task(client.run("nobody")) for _ in range(20)]
            for _ in range(turns):
                await asyncio.sleep(0.0005)
        return await asyncio.wait_for(asyncio.gather(*runs, return_exceptions=True), 120)

    seed = int(os.environ.get("CIRO_TEST_SEED") or random.getrandbits(32))
    print(f"CIRO_TEST_SEED={seed}")
    for turns in random.Random(seed).choices(range(1, 40), k=40):
        assert {getattr(error, "code", repr(error)) for error in asyncio.run(main(turns))} == {"closed"}


@pytest.mark.parametrize(
    ("options", "has_start"), [({}, False), ({"metered": True}, True), ({"retry": {"max_attempts": 1}}, True)]
)
def test_a_short_call_has_no_start_in_the_log_unless_something_depends_on_it(devnet, ciro, options, has_start):
    def is_started(call):
        call.result()
        with urllib.request.urlopen(f"{devnet.urls()[0]}/jobs/{call.job.id}/events") as answer:
            return "started" in [event["cause"] for event in json.load(answer)["events"]]

    wait = ciro.function(keep_warm=60, **options)(lambda secs: time.sleep(secs))
    wait.remote(0)
    # The start and the end of a very short call may pass each other, and on a busy machine no call is short.
    until(lambda: is_started(wait.submit(0.05)) == has_start)
    long = wait.submit(600)
    until(lambda: long.job.info()["state"] == "running")
    long.cancel()


@pytest.mark.long
def test_calls_with_different_arrays_share_a_process_and_each_array_stays_one_object(ciro):
    def look(one, same):
        return os.getpid(), one is same, one.flags.writeable, float(one.sum())

    with ciro.executor() as pool:
        arrays = [numpy.random.default_rng().random(40_000) for _ in range(6)]
        first = [pool.submit(look, array, array).result() for array in arrays]
        again = pool.submit(look, arrays[0], arrays[0]).result()
    assert first == [(first[0][0], True, True, array.sum()) for array in arrays]
    assert again[1:] == first[0][1:]


@pytest.mark.long
def test_calls_with_different_large_values_do_not_share_the_limits_of_one_job(ciro):
    texts = [f"{number} " + "text " * 400_000 for number in range(10)]
    with ciro.executor() as pool:
        assert list(pool.map(str.upper, texts, chunksize=10)) == [text.upper() for text in texts]


def test_a_chunk_of_calls_with_one_new_large_value_is_one_job(ciro, cli):
    value, before = os.urandom(700_000), submitted(cli)
    with ciro.executor() as pool:
        assert list(pool.map(bytes.__getitem__, [value] * 10, range(10), chunksize=10)) == list(value[:10])
    assert submitted(cli) - before == 1


def test_a_repeated_call_keeps_its_attempt_while_its_worker_is_briefly_offline(devnet, ciro, tmp_path):
    def wait_if_asked(directory):
        if directory:
            (directory / "begun").touch(exist_ok=False)
            while not (directory / "go").exists():
                time.sleep(0.01)

    wait, worker = ciro.function(keep_warm=60)(wait_if_asked), devnet.workers()[0]["pid"]
    for _ in range(3):
        wait.remote(None)
    call = wait.submit(tmp_path)
    until((tmp_path / "begun").exists)
    # The worker's answer to the assignment must leave before the pause.
    time.sleep(0.5)
    os.kill(worker, signal.SIGSTOP)
    try:
        until(lambda: call.job.info()["state"] == "pending")
    finally:
        os.kill(worker, signal.SIGCONT)
    (tmp_path / "go").touch()
    assert (call.result(), call.job.info()["attempt"]) == (None, 1)


def test_a_node_whose_answer_breaks_is_left(devnet):
    with (
        Recorder(devnet, down=lambda data: None if b'"session"' in data else data) as breaking,
        Client([breaking.url, devnet.urls()[0]]) as ciro,
    ):
        assert ciro.run("sleep", "0.2").text == "slept 0.2\n"
        assert breaking.sent[-1].count(b"GET ") == 0


@pytest.mark.long
def test_waiting_submissions_count_towards_the_limit_for_waits(tmp_path, monkeypatch):
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    monkeypatch.setenv("CIRO__API__MAX_CONNECTIONS", "10000")

    def problem_of_a_submission():
        with posting(devnet, "/jobs", NEVER, "await-result=1") as answer:
            usual, end = map(json.loads, answer)
        assert (answer.status, end["id"]) == (201, usual["id"])
        return end.get("problem")

    with (
        running(tmp_path, 1, "--workers", 0) as devnet,
        Client(devnet.urls()[0]) as ciro,
        contextlib.ExitStack() as held,
    ):
        request = (
            f"GET /jobs/{ciro.submit('nobody').id}?wait=terminal&timeout_secs=300 HTTP/1.1\r\nHost: localhost\r\n\r\n"
        )
        assert not problem_of_a_submission()
        # An administrator has a part beyond the limit.
        for _ in range(5_000):
            address = devnet.urls()[0].removeprefix("http://").split(":")
            held.enter_context(socket.create_connection(address)).sendall(request.encode())
        assert until(problem_of_a_submission)["code"] == "overloaded"


def test_the_large_values_in_the_input_of_one_call_have_less_than_4_mib(ciro, cli, tmp_path):
    values = [os.urandom(1_500_000) for _ in range(4)]
    with ciro.executor(tags=[tmp_path.name]) as pool:
        assert pool.submit(b"".join, values).result() == b"".join(values)
    (job,) = json.loads(cli("--json", "job", "list", "--state", "completed", "--tag", tmp_path.name).stdout)["jobs"]
    assert 3_000_000 < job["input"]["size"] < 4 << 20
