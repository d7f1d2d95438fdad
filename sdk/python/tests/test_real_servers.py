"""The real Ollama and LiteLLM behind workers: no prompt is cut, and a request reaches only what is offered."""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import openai
import pytest
from conftest import ROOT, running, until
from model_server import ModelServer
from model_workers import client_of, until_ready, worker
from real_servers import KEY, LITELLM, OLLAMA, create, free_port, litellm, ollama, post
from test_models import shown

pytestmark = pytest.mark.skipif(not OLLAMA, reason="the step model_servers runs it")

CONTEXT = 1024
TEXTS = {"English": "My name is Ada. ", "Chinese": "我的名字是艾达。", "code": 'if (a[i] < 2) {\n\tput("\\n");\n}'}
FUNCTION = {
    "name": "look",
    "description": "Looks up",
    "parameters": {"type": "object", "properties": {"z": {"type": "string"}, "a": {"type": "integer"}}},
}
CALL = {"name": "look", "arguments": '{"z": "x", "a": 1}'}


def conversation(text):
    return [
        {"role": "user", "content": text},
        {"role": "assistant", "content": "Hello."},
        {"role": "user", "content": "What is my name?"},
    ]


def chat_with_tools(text):
    messages = [
        {"role": "user", "content": [{"type": "text", "text": text}, {"type": "text", "text": "More"}]},
        {"role": "assistant", "content": None, "tool_calls": [{"id": "c", "type": "function", "function": CALL}]},
        {"role": "tool", "tool_call_id": "c", "content": "Ada"},
    ]
    return {"messages": messages, "tools": [{"type": "function", "function": FUNCTION}], "max_completion_tokens": 50}


def response_with_tools(text):
    items = [
        {"role": "user", "content": [{"type": "input_text", "text": text}, {"type": "input_text", "text": "More"}]},
        {"type": "function_call", "call_id": "c", **CALL},
        {"type": "function_call_output", "call_id": "c", "output": "Ada"},
    ]
    return {"instructions": "Be short.", "input": items, "tools": [{"type": "function", **FUNCTION}]}


REQUESTS = {
    "chat": ("chat/completions", lambda text: {"messages": conversation(text)}),
    "tools": ("chat/completions", chat_with_tools),
    "completion": ("completions", lambda text: {"prompt": text, "max_tokens": 50}),
    "response": ("responses", response_with_tools),
    "embedding": ("embeddings", lambda text: {"input": [text]}),
}


def prices(each):
    return f'prices."*" = {{ input = {each}000000, output = {each}000000 }}'


def tokens_of(answer):
    """In, and in all."""
    usage = answer["usage"]
    return usage.get("prompt_tokens", usage.get("input_tokens")), usage["total_tokens"]


def context_of(client, model):
    return [it.context_length for it in client.models.list() if it.id == model]


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("servers"), 1, "--workers", 0) as devnet:
        yield devnet


@pytest.fixture
def clients(devnet):
    name = os.urandom(4).hex()
    client, own = client_of(devnet, "--client", name, "--prepaid", "--max-price", "99999")
    devnet.administer("balance", "credit", name, "9999999")
    with client, own:
        yield client, own


@pytest.fixture(scope="module")
def short(tmp_path_factory):
    with ollama(tmp_path_factory.mktemp("short"), 128) as url:
        create(url, "medium", num_ctx=CONTEXT)
        yield url


@pytest.fixture(scope="module")
def long(tmp_path_factory):
    with ollama(tmp_path_factory.mktemp("long"), 4096) as url:
        yield url


def request_of(long, kind, unit, tokens):
    """A request with exactly so many tokens, as a server with a long context counts them."""
    path, make = REQUESTS[kind]
    briefly = {"model": "tiny", "max_tokens": 1, "max_output_tokens": 1}

    def count(text):
        return tokens_of(post(f"{long}/v1/{path}", {**make(text), **briefly}))[0]

    text = unit * ((tokens - count(unit)) // len(unit.encode()))
    text += "a" * (tokens - count(text))
    assert count(text) == tokens
    return path, {**make(text), "temperature": 0}


def ask(client, model, path, body):
    return client.post(f"/{path}", body={**body, "model": model}, cast_to=object)


def test_a_long_conversation_passes_two_short_contexts_which_are_neither_paid_nor_rated(devnet, clients, short, long):
    client, own = clients
    with contextlib.ExitStack() as stack:
        cheap = [stack.enter_context(worker(devnet, short, prices(1))) for _ in range(2)]
        until(lambda: context_of(client, "tiny") == [128])
        stack.enter_context(worker(devnet, long, prices(3)))
        until_ready(client, "tiny", workers=3)
        until(lambda: context_of(client, "tiny") == [4096])
        path, body = request_of(long, "chat", TEXTS["English"], 178)
        for _ in range(5):
            assert tokens_of(ask(client, "tiny", path, {**body, "max_tokens": 2})) == (178, 180)
        assert own.balance().spent == 5 * 3 * 180
        jobs = json.loads(devnet.administer("--json", "job", "list", "--state", "all"))["jobs"]
        assert max(job["attempt"] for job in jobs) == 3, "the cheap workers were asked first"
        ratings = [shown(devnet, id, "/health")["reputation"] for id in cheap]
        assert [(it["score"], it["failed"]) for it in ratings] == [(500, 0)] * 2


def test_a_prompt_just_below_the_context_is_read_whole_and_one_above_is_refused(devnet, clients, short, long):
    client, own = clients
    with worker(devnet, short, prices(1)):
        assert until_ready(client, "medium").context_length == CONTEXT
        for kind in REQUESTS:
            for language, unit in TEXTS.items():
                spent = own.balance().spent
                with pytest.raises(openai.BadRequestError) as refused:
                    ask(client, "medium", *request_of(long, kind, unit, CONTEXT + 1))
                assert (refused.value.code, own.balance().spent) == ("context_length_exceeded", spent), kind
                read, in_all = tokens_of(ask(client, "medium", *request_of(long, kind, unit, CONTEXT - 2)))
                assert (read, in_all) == (CONTEXT - 2, read if kind == "embedding" else CONTEXT), (kind, language)


def test_a_restart_with_a_shorter_context_cuts_nothing(devnet, clients, tmp_path):
    client, _ = clients
    port, request = free_port(), {"messages": conversation("a" * 300), "max_tokens": 1}
    with worker(devnet, f"http://127.0.0.1:{port}") as id:
        with ollama(tmp_path, 8192, port):
            until(lambda: context_of(client, "tiny") == [8192])
            assert tokens_of(ask(client, "tiny", "chat/completions", request))[0] > 300
        with ollama(tmp_path, 256, port, OLLAMA_KEEP_ALIVE="0"):
            until(lambda: not shown(devnet, id)["unavailable"])
            with pytest.raises(openai.BadRequestError, match="context of 256"):
                ask(client, "tiny", "chat/completions", request)
            until(lambda: context_of(client, "tiny") == [256])
            endless = ask(client, "tiny", "completions", {"prompt": "a" * 230, "temperature": 0})
            assert (tokens_of(endless)[1], endless["choices"][0]["finish_reason"]) == (256, "length")


def test_a_copy_of_a_cloud_model_is_not_offered(devnet, clients, tmp_path):
    with ollama(tmp_path, 128) as url:
        remote = {"model": "big:120b-cloud", "from": "big", "remote_host": "http://127.0.0.1:9", "stream": False}
        post(f"{url}/api/create", remote)
        post(f"{url}/api/copy", {"source": "big:120b-cloud", "destination": "gpt-big"})
        with worker(devnet, url):
            until_ready(clients[0], "tiny")
            assert sorted(model.id for model in clients[0].models.list()) == ["tiny", "tiny:latest"]


def test_setup_leads_from_a_running_ollama_to_a_billed_answer(devnet, clients, long, tmp_path):
    client, own = clients
    command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-worker"), "--config", tmp_path / "worker.toml"]
    setup = [*command, "--data-dir", tmp_path / "data", "setup", "--coordinator", devnet.nodes()[0]["p2p"], "--yes"]

    def run(*options, host=long):
        env = {**os.environ, "OLLAMA_HOST": host}
        return subprocess.run([*setup, *options], env=env, capture_output=True, text=True).stderr

    assert "no Ollama answers" in run("--run", "model", host=f"127.0.0.1:{free_port()}")
    assert "--run model" in run()
    assert "jobs.model" not in (tmp_path / "worker.toml").read_text()
    said = run("--overwrite", "--run", "model", "--per-million-in", "2000000", "--per-million-out", "5000000")
    assert all(words in said for words in ["4096 tokens", "OLLAMA_CONTEXT_LENGTH", "OLLAMA_NUM_PARALLEL"]), said
    with subprocess.Popen(command, env={**os.environ, "RUST_LOG": "warn"}) as process:
        try:
            until_ready(client, "tiny")
            read, _ = tokens_of(ask(client, "tiny", "completions", {"prompt": "a", "max_tokens": 3, "temperature": 0}))
        finally:
            process.terminate()
    assert own.balance().spent == 2 * read + 5 * 3


def test_the_example_answers_a_file_of_requests(devnet, clients, long):
    example = ROOT / "examples/openai-batch"
    with worker(devnet, long, 'names.chat-small = "tiny"'):
        until_ready(clients[0], "chat-small")
        command = [sys.executable, example / "client.py", example / "requests.jsonl"]
        lines = subprocess.check_output(command, env={**os.environ, "CIRO_NODE": devnet.urls()[0]}).splitlines()
    answered, refused = map(json.loads, lines)
    assert answered["response"]["body"]["choices"][0]["message"]["content"] == "a" * 20
    assert (refused["custom_id"], refused["response"], refused["error"]["code"]) == ("broken", None, "http_status")


@pytest.fixture(scope="module")
def proxy(tmp_path_factory):
    with ModelServer(models=["cheap", "dear"]) as server, litellm(tmp_path_factory.mktemp("lite"), server.url) as url:
        server.needs_job = False
        yield url, server
        server.shutdown()


def settings_in_guide():
    block = (ROOT / "docs/guides/offer-a-model.md").read_text().split("## LiteLLM")[1].split("```")[1]
    lines = [line for line in block.splitlines()[2:] if not line.startswith(("url", "parallel", "prices"))]
    return "\n".join([*lines, prices(1)]).replace("KEY", KEY)


def test_behind_litellm_no_field_chooses_a_model_or_raises_a_limit(devnet, clients, proxy):
    (client, _), (url, server) = clients, proxy

    def chat(text, **more):
        body = {"messages": [{"role": "user", "content": text}], "max_tokens": 1, **more}
        return ask(client, "cheap", "chat/completions", body)

    with worker(devnet, url, settings_in_guide()):
        assert until_ready(client, "cheap").context_length == 1000
        for routing in [{"fallbacks": ["dear"]}, {"context_window_fallbacks": [{"cheap": ["dear"]}]}]:
            with pytest.raises(openai.BadRequestError):
                chat("!400", **routing)
        chat("hello", extra_body={"max_tokens": 50, "model": "dear"}, temperature=0.5, top_k=7)
        assert {(body["model"], body["max_tokens"]) for body in server.bodies} == {("cheap", 1)}
        assert (server.bodies[-1]["temperature"], server.bodies[-1]["top_k"]) == (0.5, 7)
        stream = client.chat.completions.create(model="cheap", messages=conversation("one two"), stream=True)
        assert not any(chunk.usage for chunk in stream)

    with worker(devnet, url, settings_in_guide() + '\nallow_fields = ["extra_body"]'):
        until_ready(client, "cheap")
        chat("hello", extra_body={"max_tokens": 50})
        assert server.bodies[-1]["max_tokens"] == 50, "the field has this effect if it passes"

    with worker(devnet, url, 'skip_health = true\nheaders.Authorization = "Bearer sk-wrong"') as id:
        until(lambda: "check the key" in str(shown(devnet, id)["unavailable"]))


def test_no_parameter_of_litellm_itself_reaches_a_server(devnet, clients):
    script = "from litellm.types.utils import all_litellm_params as names; print(*names)"
    env = {**os.environ, "LITELLM_LOCAL_MODEL_COST_MAP": "True"}
    names = subprocess.check_output([Path(LITELLM).with_name("python"), "-c", script], env=env, text=True).split()
    with ModelServer(models=["cheap"]) as server, worker(devnet, server.url):
        until_ready(clients[0], "cheap")
        ask(clients[0], "cheap", "chat/completions", {"messages": conversation("hi"), **dict.fromkeys(names, 1)})
        assert len(names) > 200 and sorted(server.bodies[-1]) == ["messages", "model"]
        server.shutdown()
