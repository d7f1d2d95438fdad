"""OpenAI's API on the nodes, used with the official package."""

import concurrent.futures
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import openai
import pytest
from conftest import ROOT, running, until
from model_server import MODEL, ModelServer

from ciro import ApiError, Balance, Client, JobFailed


@pytest.fixture(scope="module")
def server():
    with ModelServer() as server:
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def devnet(server, tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        for key, value in [("URL", f"{server.url}/v1/"), ("PARALLEL", "100"), ("MODELS", json.dumps([MODEL]))]:
            patch.setenv(f"CIRO_WORKER__JOBS__MODEL__SERVER__{key}", value)
        patch.setenv("CIRO_WORKER__JOBS__PLAIN__HTTP__URL", f"{server.url}/fixed")
        patch.setenv("CIRO_WORKER__PRICE__DEFAULT", "7")
        with running(tmp_path_factory.mktemp("models"), 3, "--workers", 2) as devnet:
            yield devnet


def connect(devnet, *options):
    """A client of a follower, with a new token."""
    token = devnet.administer("token", "create", "--name", os.urandom(4).hex(), "--can", "submit", *options)
    url = next(node["api"] for node in devnet.nodes() if node["role"] == "follower")
    return openai.OpenAI(base_url=f"{url}/v1", api_key=token)


@pytest.fixture
def client(devnet, server):
    server.go.clear()
    server.asked.clear()
    with connect(devnet) as client:
        until(lambda: [(it.id, it.ready_workers) for it in client.models.list()] == [(MODEL, 2), ("plain", 2)])
        yield client


def chat(client, text, model=MODEL, **options):
    return client.chat.completions.create(model=model, messages=[{"role": "user", "content": text}], **options)


def words(stream):
    return (choice.delta.content for chunk in stream for choice in chunk.choices)


def job_of(ciro, answer):
    return ciro.job(answer.response.headers["x-ciro-job"])


# Newer versions of the client deprecate /v1/completions.
@pytest.mark.filterwarnings("ignore:deprecated:DeprecationWarning")
def test_each_path_answers_with_tools_and_usage(client):
    answer = chat(client, "hello", tools=[{"type": "function", "function": {"name": "add"}}])
    assert (answer.choices[0].message.tool_calls[0].function.name, answer.usage.total_tokens) == ("add", 3)
    assert client.completions.create(model=MODEL, prompt="a").choices[0].text == "/v1/completions"
    assert client.embeddings.create(model=MODEL, input="a").model == "/v1/embeddings"
    assert chat(client, "hello", model="plain").model == "/fixed"
    assert list(chat(client, "hello", stream=True))[-1].usage.total_tokens == 3


def test_prompts_and_answers_may_exceed_a_payload_and_a_log(client):
    many = [os.urandom(5000).hex() for _ in range(600)]
    assert chat(client, " ".join(many[:40])).choices[0].message.content.split() == many[:40]
    assert list(words(chat(client, " ".join(many), stream=True))) == many


def test_a_token_arrives_before_the_next_exists_and_the_job_has_completed_at_the_end(client, server, ciro):
    stream = chat(client, "one !wait two", stream=True, extra_headers={"X-Ciro-Options": '{"tags": ["t"]}'})
    assert next(words(stream)) == "one"
    server.go.set()
    assert list(words(stream)) == ["two"]
    job = job_of(ciro, stream).info()
    assert (job["state"], job["owed"], job["model"], job["tags"]) == ("completed", "7", MODEL, ["t"])


def test_errors_have_the_apis_form_and_its_retries_make_no_second_job(client, server):
    with pytest.raises(openai.NotFoundError) as unknown:
        chat(client, "hello", model="private")
    assert (unknown.value.code, unknown.value.param) == ("model_not_found", "model")
    with pytest.raises(openai.BadRequestError, match="X-Ciro-Options"):
        chat(client, "hello", extra_headers={"X-Ciro-Options": '{"type": "sh"}'})
    with pytest.raises(openai.UnprocessableEntityError) as refused:
        chat(client, "!422", stream=True)
    assert refused.value.code == "context_length_exceeded"
    with pytest.raises(openai.InternalServerError, match="502") as failed:
        chat(client, "!500")
    assert failed.value.response.json()["code"] == "model_failed"
    assert failed.value.code == "context_length_exceeded"
    assert list(server.asked.values()) == [2, 2], "one other worker confirms an error"
    server.is_ready = False
    try:
        until(lambda: len(client.models.list().data) == 1)
        with pytest.raises(openai.InternalServerError, match=r"503.*is ready"):
            chat(client.with_options(max_retries=0), "hello")
    finally:
        server.is_ready = True


def test_a_client_reaches_no_other_path_or_model_of_the_server(client, ciro, server):
    with pytest.raises(ApiError, match="model_path"):
        ciro.submit("model", "{}", model=MODEL, model_path="/v1/completions/../../api/delete")
    for others in ['"model": "private"', '"MODEL": "private"']:
        with pytest.raises(JobFailed, match="input_refused"):
            ciro.run("model", f'{{"model": "{MODEL}", {others}}}', model=MODEL, retry={"max_attempts": 1})
    assert not server.asked


def test_a_bound_token_keeps_its_prompts_from_strangers(client, devnet, ciro):
    first, second = (worker["worker_id"] for worker in devnet.workers())
    with connect(devnet, "--only-trusted") as bound:
        try:
            devnet.administer("worker", "distrust", first)
            for _ in range(4):
                stream = chat(bound, "secret", stream=True)
                assert list(words(stream)) and job_of(ciro, stream).info()["worker_id"] == second
            devnet.administer("worker", "distrust", second)
            until(lambda: not bound.models.list().data)
            with pytest.raises(openai.NotFoundError, match="no trusted worker"):
                chat(bound, "secret")
        finally:
            for worker in (first, second):
                devnet.administer("worker", "trust", worker)


def test_a_request_moves_to_another_worker_only_before_its_first_byte(client, ciro, server):
    moved = chat(client, "!break one", stream=True)
    assert list(words(moved)) == ["one"] and job_of(ciro, moved).info()["attempt"] == 2
    broken = chat(client, "one !wait !break two", stream=True)
    assert next(words(broken)) == "one"
    # A later write is committed after the one that binds the job.
    ciro.run("noop")
    server.go.set()
    with broken, pytest.raises(openai.APIError, match="http_lost"):
        next(broken)
    assert [job_of(ciro, broken).info()[field] for field in ("state", "attempt", "owed")] == ["failed", 1, "0"]


def test_a_closed_connection_stops_the_job_and_costs_only_after_the_first_byte(client, ciro, cli, server):
    with pytest.raises(openai.APITimeoutError):
        chat(
            client.with_options(timeout=3, max_retries=0),
            "!wait",
            stream=True,
            extra_headers={"X-Ciro-Options": '{"tags": ["left"]}'},
        )
    (free,) = until(
        lambda: json.loads(cli("--json", "job", "list", "--tag", "left", "--state", "cancelled").stdout)["jobs"]
    )
    with chat(client, "one !wait", stream=True) as stream:
        next(stream)
    paid = job_of(ciro, stream)
    assert (paid.wait(), paid.info()["owed"], free["owed"]) == ("cancelled", "7", "0")
    cli("verify", "-", input=cli("job", "receipt", paid.id).stdout)
    until(lambda: not server.waiting)


def test_the_code_of_the_guide_runs(client):
    (code,) = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/chat.md").read_text(), re.DOTALL)
    env = {**os.environ, "API": str(client.base_url).removesuffix("/v1/"), "CIRO_TOKEN": client.api_key}
    assert b"sky" in subprocess.check_output([sys.executable, "-c", code], env=env)


def hold_streams(client, server, count, meanwhile):
    def read(number):
        return list(words(chat(client, f"n{number} a b !wait c d", stream=True)))

    server.go.clear()
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        answers = pool.map(read, range(count))
        try:
            until(lambda: len(server.waiting) == count)
            meanwhile()
        finally:
            server.go.set()
        assert list(answers) == [[f"n{number}", *"abcd"] for number in range(count)]


@pytest.mark.long
def test_200_streams_at_once_cause_no_election_and_keep_no_memory(client, server, devnet):
    def term():
        return client.models.with_raw_response.list().headers["x-ciro-term"]

    def measure():
        sizes.append(int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) >> 10)

    pid = next(node["pid"] for node in devnet.nodes() if str(client.base_url).startswith(node["api"]))
    before, sizes = term(), []
    for _ in range(4):
        measure()
        hold_streams(client, server, 200, measure)
    print("MiB before and during each round:", sizes)
    assert term() == before and sizes[-1] - sizes[3] < 30


@pytest.mark.long
def test_streams_on_a_follower_outlive_the_leader(client, server, devnet):
    hold_streams(client, server, 20, lambda: devnet("kill-leader"))
    assert list(server.asked.values()) == [1] * 20
    devnet("resume")


@pytest.mark.long
def test_a_lost_worker_ends_its_stream_with_an_error_and_is_not_paid(client, devnet, ciro):
    with chat(client, "one !wait two", stream=True) as stream:
        job = job_of(ciro, stream)
        os.kill(
            next(it["pid"] for it in devnet.workers() if it["worker_id"] == job.info()["worker_id"]), signal.SIGKILL
        )
        with pytest.raises(openai.APIError, match="lost"):
            list(stream)
    assert job.wait() != "completed" and (job.info()["attempt"], job.info()["owed"]) == (1, "0")
    devnet("resume")


def test_an_empty_balance_is_a_used_up_quota(client, devnet):
    name = os.urandom(4).hex()
    with connect(devnet, "--client", name, "--prepaid", "--max-price", "50") as prepaid:
        with pytest.raises(openai.RateLimitError) as refusal:
            chat(prepaid, "hello")
        assert (refusal.value.code, refusal.value.type) == ("insufficient_quota", "insufficient_quota")

        devnet.administer("balance", "credit", name, "20")
        assert chat(prepaid, "hello").choices
        with Client(devnet.urls(), token=prepaid.api_key) as own:
            balance = own.balance()
        assert balance == Balance(client=name, available=13, reserved=0, spent=7)
