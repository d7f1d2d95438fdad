"""Requests to models pay for whole answers only, by their tokens, whatever servers and nodes do."""

import base64
import concurrent.futures
import contextlib
import json
import os
import signal
import urllib.request

import openai
import pytest
from conftest import running, until
from model_server import FAULTS, MODEL, ModelServer
from model_workers import client_of, options, until_ready, worker
from test_openai import chat, job_of, words

from ciro import JobFailed

# 1 for a token in, and 2 for a token out.
PRICES = 'prices."*" = { input = 1000000, output = 2000000 }'
PAGE = "https://chat.example.org"


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CIRO__API__MODEL_ORIGINS", PAGE)
        with running(tmp_path_factory.mktemp("models"), 3, "--workers", 0) as devnet:
            yield devnet


@pytest.fixture
def server():
    with ModelServer() as server:
        yield server
        server.go.set()
        server.shutdown()


@pytest.fixture
def client(devnet):
    with client_of(devnet)[0] as client:
        yield client


def flat(price):
    return f"[price]\ndefault = {price}"


def shown(devnet, id, part=""):
    with urllib.request.urlopen(f"{devnet.urls()[0]}/workers/{id}{part}?consistency=linearizable") as answer:
        return json.load(answer)


def is_ready(shown):
    return shown["last_heartbeat_at"] and not shown["unavailable"]


@pytest.mark.parametrize(
    "fault", [it if it in ("error", "comments") else pytest.param(it, marks=pytest.mark.long) for it in FAULTS]
)
def test_all_requests_get_the_healthy_answer_and_a_broken_server_earns_nothing(devnet, client, ciro, server, fault):
    def ask(number):
        stream = chat(client, f"word{number}", stream=True, **options(first_token_secs=5))
        return list(words(stream)), job_of(ciro, stream).info()["worker_id"]

    with (
        ModelServer(fault) as broken,
        worker(devnet, broken.url, more=flat(9)) as cheap,
        worker(devnet, server.url, more=flat(10)) as healthy,
        concurrent.futures.ThreadPoolExecutor(20) as pool,
    ):
        until(lambda: all(is_ready(shown(devnet, id)) for id in (cheap, healthy)))
        until_ready(client, MODEL, 2)
        assert list(pool.map(ask, range(20))) == [([f"word{number}"], healthy) for number in range(20)]
        assert broken.asked and shown(devnet, cheap)["reputation"] < shown(devnet, healthy)["reputation"]
        totals = shown(devnet, cheap, "/earnings")["totals"]
        assert {totals[name] for name in ("unsettled", "owed", "paid")} == {"0"}
        assert chat(client, "hello", model="private").choices, "the other models are not paused"
        broken.shutdown()


def test_errors_reach_the_client_once_and_harm_no_worker(devnet, client, ciro, server):
    with worker(devnet, server.url, PRICES) as id:
        until_ready(client, MODEL)
        stream = chat(client, "one !wait !error", stream=True)
        assert next(words(stream)) == "one"
        server.go.set()
        with pytest.raises(openai.APIError, match="the engine is dead") as failed:
            list(stream)
        assert (failed.value.type, job_of(ciro, stream).info()["owed"]) == ("EngineError", "0")

        with pytest.raises(openai.BadRequestError, match="not a public"):
            chat(client, [{"type": "image_url", "image_url": {"url": f"{server.url}/cat.png"}}])
        with pytest.raises(openai.NotFoundError, match="/v1/responses"):
            client.responses.create(model=MODEL, input="hello")
        with pytest.raises(openai.BadRequestError, match="previous_response_id needs stored state"):
            client.responses.create(model=MODEL, input="hello", previous_response_id="resp_1")
        with pytest.raises(openai.RateLimitError) as limited:
            chat(client, "!429")
        assert (limited.value.response.headers["retry-after"], limited.value.body["message"]) == ("2", "too long")
        assert list(server.asked.values()) == [1, 1] and shown(devnet, id)["reputation"] == 500


@pytest.mark.long
def test_a_worker_is_ready_only_while_its_server_is_healthy_and_takes_its_key(devnet, client, server):
    def until_unavailable(why):
        until(lambda: why in json.dumps(shown(devnet, id)["unavailable"]))
        assert client.models.retrieve(MODEL).ready_workers == 0

    server.key = "Bearer secret"
    with worker(devnet, server.url) as id:
        until_unavailable("refuses the key")
        server.key = None
        until_ready(client, MODEL)
        server.health = 503
        until_unavailable("/health answers 503")


def test_a_request_pays_for_its_tokens_under_any_name_of_its_model(devnet, cli):
    name = os.urandom(4).hex()
    client, own = client_of(devnet, "--client", name, "--prepaid", "--max-price", "99999")
    devnet.administer("balance", "credit", name, "10000")
    settings = f'{PRICES}\nnames."Acme/Llama" = "llama"'
    with client, own, ModelServer(models=["llama:latest", "big:cloud"]) as server, worker(devnet, server.url, settings):
        # The configured name is registered before the server's list is.
        until(lambda: getattr(until_ready(client, "Acme/Llama"), "context_length", None))
        model = until_ready(client, "Acme/Llama")
        assert (model.input_price, model.output_price, model.context_length) == ("1000000", "2000000", 9000)
        assert client.models.retrieve("Acme/Llama") == model
        assert {it.id for it in client.models.list()} == {"Acme/Llama", "llama", "llama:latest"}

        for wants_usage in (True, False):
            asked = {"stream_options": {"include_usage": wants_usage}, **options(tags=[name])}
            stream = chat(client, "a b", model="Acme/Llama", stream=True, **asked)
            assert (list(stream)[-1].usage is not None) == wants_usage
            job = job_of(own, stream).info()
            assert (job["owed"], job["tokens"]["input"], job["tokens"]["output"]) == ("5", 1, 2)
        assert [(it["model"], it["max_tokens"]) for it in server.bodies] == [("llama:latest", 4096)] * 2
        assert own.balance().spent == 10
        assert "2 tokens in and 4 out" in cli("job", "cost", "--tag", name).stdout
        assert "that its tokens are worth" in cli("verify", "-", input=cli("job", "receipt", job["id"]).stdout).stdout
        with pytest.raises(JobFailed, match="model_limits"):
            own.run("model", json.dumps({"model": "llama", "max_tokens": 5000}), model="llama")
        server.shutdown()


def test_a_request_that_can_never_be_paid_is_refused_at_once_with_its_remedy(devnet, server):
    name = os.urandom(4).hex()
    client, own = client_of(devnet, "--client", name, "--prepaid", "--max-price", "99999")
    devnet.administer("balance", "credit", name, "1000")
    with client, own, worker(devnet, server.url, PRICES):
        until_ready(client, MODEL)
        with pytest.raises(openai.RateLimitError, match=r"needs 8\d{3} of the balance.*max_tokens lowers it"):
            chat(client, "hello")
        with pytest.raises(openai.UnprocessableEntityError, match=r"offers 100, and the cheapest worker asks 8\d{3};"):
            chat(client, "hello", **options(max_price="100", queue_secs=3600))
        assert chat(client, "hello", max_tokens=10).choices


@pytest.mark.long
def test_the_url_of_a_video_is_refused_before_it_runs_if_tokens_are_paid(devnet, client, server):
    server.usage = {"prompt_tokens": 30_000, "completion_tokens": 1}
    video = [{"type": "video_url", "video_url": {"url": "http://127.0.0.1/clip.mp4"}}]
    # The cluster still counts on this worker to confirm the refusal.
    with worker(devnet, server.url, PRICES):
        until_ready(client, MODEL)
    with worker(devnet, server.url, f"{PRICES}\nallow_private_urls = true"):
        until_ready(client, MODEL)
        with pytest.raises(openai.BadRequestError, match="video_url, which uses tokens that the bill does not count"):
            chat(client, video)
    assert not server.bodies


def test_a_metered_request_pays_the_prices_for_tokens(devnet, client, ciro, cli, server):
    with worker(devnet, server.url, PRICES, "[price]\nper_cpu_hour = 1\ncharge_time_used = true"):
        until_ready(client, MODEL)
        stream = chat(client, "a b", stream=True, **options(metered=True))
        list(stream)
        job = job_of(ciro, stream).info()
        assert (job["metered"], job["owed"]) == (True, "5")
        assert "5 for the tokens" in cli("verify", "-", input=cli("job", "receipt", job["id"]).stdout).stdout


@pytest.mark.long
@pytest.mark.parametrize("prices", [(900_000, 3_600_000), (25_000_000, 0)])
def test_a_worker_that_overstates_tokens_wins_at_most_five_of_a_hundred_requests(devnet, prices):
    def priced(input, output):
        return f'prices."*" = {{ input = {input}, output = {output} }}'

    def worker_of(client, own, **fields):
        stream = chat(client, "Why is the sky blue?", model=model, stream=True, **options(**fields))
        list(stream)
        return job_of(own, stream).info()["worker_id"]

    model = os.urandom(4).hex()
    with ModelServer(models=[model]) as honest, ModelServer(models=[model]) as lying, contextlib.ExitStack() as stack:
        honest.usage = {"prompt_tokens": 15, "completion_tokens": 20}
        lying.usage = {"prompt_tokens": 1_000_000, "completion_tokens": 1_000_000}
        accomplice, *clients = [tuple(map(stack.enter_context, client_of(devnet))) for _ in range(11)]
        cheat = stack.enter_context(worker(devnet, lying.url, priced(*prices)))
        until_ready(accomplice[0], model)
        assert {worker_of(*accomplice) for _ in range(34)} == {cheat}
        devnet.administer("worker", "trust", stack.enter_context(worker(devnet, honest.url, priced(10**6, 4 * 10**6))))
        until_ready(accomplice[0], model, 2)
        policies = ["balanced", "lowest_cost"]
        won = [worker_of(*clients[n % 10], policy=policies[n // 10 % 2]) for n in range(100)].count(cheat)
        print(f"at the prices {prices}, the cheat won {won} requests")
        assert won <= 5
        honest.shutdown()
        lying.shutdown()


def test_a_closed_stream_pays_for_what_was_delivered_also_through_the_log(devnet, client, ciro, cli, server):
    def start_job():
        body = {"model": MODEL, "stream": True, "messages": [{"content": "a b c !wait d"}]}
        job = ciro.submit("model", json.dumps(body), model=MODEL)
        until(lambda: job.id in server.waiting)
        return job

    def log_of(job, offset=0):
        with urllib.request.urlopen(
            f"{devnet.urls()[0]}/jobs/{job.id}/logs?stream=stdout&format=json&offset={offset}"
        ) as part:
            return base64.b64decode(json.load(part)["data"])

    with worker(devnet, server.url, PRICES):
        until_ready(client, MODEL)
        with chat(client, "a b c !wait d", stream=True) as stream:
            assert [next(words(stream)) for _ in "abc"] == list("abc")
        read, unread = start_job(), start_job()
        until(lambda: b'"c"' in log_of(read, offset=120))
        read.cancel(), unread.cancel()
        for job in (job_of(ciro, stream), read):
            assert job.wait() == "cancelled"
            tokens = job.info()["tokens"]
            assert (tokens["output"], int(job.info()["owed"])) == (3, tokens["input"] + 6)
            assert (
                "tokens that the issuer has delivered"
                in cli("verify", "-", input=cli("job", "receipt", job.id).stdout).stdout
            )
        assert (unread.wait(), unread.info()["owed"], log_of(unread)) == ("cancelled", "0", b"")


@pytest.mark.long
def test_an_hourly_price_has_a_share_of_the_gpu_and_a_request_can_limit_its_wait(devnet, client, ciro, server):
    hourly = "[price]\nper_gpu_hour = 72000000\ncharge_time_used = true\n[worker]\nmax_parallel_jobs = 2"
    with worker(devnet, server.url, more=hourly):
        until_ready(client, MODEL)
        streams = [chat(client, "a !wait b", stream=True) for _ in range(2)]
        with pytest.raises(openai.InternalServerError, match="within 1 s"):
            chat(client, "hello", **options(queue_secs=1))
        server.go.set()
        assert [list(words(stream)) for stream in streams] == [["a", "b"]] * 2
        job = job_of(ciro, streams[0]).info()
        assert (job["price"], int(job["owed"])) == ("6000000", 10 * job["used_ms"])


@pytest.mark.long
def test_a_delivered_answer_is_spare_at_once(devnet, server):
    client, own = client_of(devnet, "--client", os.urandom(4).hex())

    def outputs():
        listed = json.loads(devnet.cli("--json", "--node", devnet.urls()[0], "file", "list", CIRO_TOKEN=client.api_key))
        return [file["spare"] for file in listed["files"] if file["kind"] == "output"]

    with client, own, worker(devnet, server.url):
        until_ready(client, MODEL)
        assert len(list(words(chat(client, "word " * 6000, stream=True)))) == 6000
        assert chat(client, "word " * 60000).choices
        # The next request shows the node that the answer has arrived.
        client.models.list()
        until(lambda: outputs() == [True, True])


def test_only_listed_pages_may_use_the_models(devnet):
    def preflight(origin, path):
        headers = {"Origin": origin, "Access-Control-Request-Headers": "authorization, x-stainless-os"}
        with urllib.request.urlopen(
            urllib.request.Request(devnet.urls()[0] + path, headers=headers, method="OPTIONS")
        ) as answer:
            return answer.headers["Access-Control-Allow-Headers"]

    assert preflight(PAGE, "/v1/responses") == "authorization, x-stainless-os"
    assert not preflight(PAGE, "/jobs") and not preflight("https://other.example.org", "/v1/responses")


@pytest.mark.long
def test_streams_outlast_a_rolling_restart_and_a_cut_one_pays_only_for_its_time(devnet, ciro, server):
    def is_stopping():
        try:
            return not chat(client, "hello")
        except openai.InternalServerError as error:
            return error.code == "stopping"

    def restart(node):
        until(lambda: not devnet.nodes()[node]["pid"])
        devnet("start", node + 1)

    with (
        worker(devnet, server.url, more=f"{flat(600_000)}\n[worker]\nmax_parallel_jobs = 20"),
        worker(devnet, server.url, more=flat(600_000)),
        contextlib.ExitStack() as stack,
    ):
        for node in range(3):
            client = stack.enter_context(client_of(devnet, node=node)[0])
            until_ready(client, MODEL, 2)
            server.go.clear()
            streams = [chat(client, "a !wait b", stream=True) for _ in range(20)]
            os.kill(devnet.nodes()[node]["pid"], signal.SIGTERM)
            until(is_stopping)
            server.go.set()
            assert [list(words(stream)) for stream in streams] == [["a", "b"]] * 20
            restart(node)

        server.go.clear()
        until_ready(client, MODEL, 2)
        stream, pid = chat(client, "a !wait b", stream=True), devnet.nodes()[2]["pid"]
        os.kill(pid, signal.SIGTERM)
        until(is_stopping)
        os.kill(pid, signal.SIGTERM)
        with pytest.raises(openai.APIError, match="shutting down"):
            list(stream)
        job = job_of(ciro, stream)
        assert job.wait() == "cancelled" and int(job.info()["owed"]) == job.info()["used_ms"] < 600_000
        restart(2)
