"""A real llama.cpp behind a worker, with the clients that people use. examples/chat must have made its directory."""

import concurrent.futures
import contextlib
import os
import shutil
import socket
import subprocess
from pathlib import Path

import openai
import pytest
from conftest import ROOT, running
from model_workers import client_of, until_ready, worker
from test_openai import chat, job_of

EXAMPLE = os.environ.get("CIRO_TEST_CHAT_EXAMPLE")
pytestmark = pytest.mark.skipif(not EXAMPLE, reason="the step examples runs it")

MODEL = "smol"
# 1 for a token in, and 3 for a token out.
PRICES = "prices.smol = { input = 1000000, output = 3000000 }"


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CIRO__API__MODEL_ORIGINS", "*")
        with running(tmp_path_factory.mktemp("llama"), 1, "--workers", 0) as devnet:
            yield devnet


@contextlib.contextmanager
def llama(devnet, *flags):
    """Yields both clients with a prepaid token, once the model is ready."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    program, name = shutil.which("llama-server") or Path(EXAMPLE, "llama/bin/llama-server"), os.urandom(4).hex()
    command = [program, "--model", f"{EXAMPLE}/model.gguf", "--alias", f"chat-small,{MODEL}", "--port", str(port)]
    command += ["--threads", "1", "--api-key", "secret", *flags]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    client, own = client_of(devnet, "--client", name, "--prepaid", "--max-price", "99999")
    devnet.administer("balance", "credit", name, "999999")
    settings = f'{PRICES}\nheaders.Authorization = "Bearer secret"'
    try:
        with client, own, worker(devnet, f"http://127.0.0.1:{port}", settings):
            until_ready(client, MODEL)
            yield client, own
    finally:
        process.terminate()
        process.wait()


def ask(client, text, tokens, **options):
    return chat(client, text, model=MODEL, max_tokens=tokens, stream=True, extra_body={"ignore_eos": True}, **options)


def test_an_answer_costs_exactly_its_usage_whether_its_client_asks_for_that_or_not(devnet):
    with llama(devnet, "--ctx-size", "2048", "--parallel", "1") as (client, own):
        assert client.models.retrieve(MODEL).context_length == 2048
        total = 0
        for tokens in (10, 300):
            counted = ask(client, "Tell a story.", tokens, stream_options={"include_usage": True})
            usage = list(counted)[-1].usage
            plain = ask(client, "Tell a story.", tokens)
            assert all(chunk.choices and not chunk.usage for chunk in plain)
            price = usage.prompt_tokens + 3 * tokens
            assert [job_of(own, it).info()["owed"] for it in (counted, plain)] == [str(price)] * 2
            print(f"{usage.prompt_tokens} tokens in and {usage.completion_tokens} out cost {price}")
            total += 2 * price
        assert own.balance().spent == total


def test_a_context_that_overflows_in_mid_stream_is_an_error_and_free(devnet):
    def read(word):
        stream = ask(client, f"{word} " * 85, 60)
        with pytest.raises(openai.APIError, match="Context size has been exceeded"):
            list(stream)
        return job_of(own, stream).info()["state"]

    with llama(devnet, "--ctx-size", "256", "--parallel", "2", "--kv-unified") as (client, own):
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            assert list(pool.map(read, ["red", "blue"])) == ["failed"] * 2
        assert own.balance().spent == 0


def test_the_usual_clients_work(devnet):
    with llama(devnet, "--ctx-size", "2048") as (client, own):
        question = {
            "model": MODEL,
            "input": "What is the capital of France?",
            "max_output_tokens": 16,
            "temperature": 0,
        }
        response = client.responses.create(**question)
        assert "Paris" in response.output_text
        assert own.balance().spent == response.usage.input_tokens + 3 * response.usage.output_tokens
        assert list(client.responses.create(**question, stream=True))[-1].type == "response.completed"
        env = {**os.environ, "OPENAI_BASE_URL": str(client.base_url).rstrip("/"), "OPENAI_API_KEY": client.api_key}
        subprocess.run([ROOT / "scripts/ui.sh", "test", "model-clients"], env=env, check=True)
