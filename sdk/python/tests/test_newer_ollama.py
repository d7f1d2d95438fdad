"""Ollama from 0.30 on, which cannot be installed here. A stand-in follows `server/sched.go` and `llm/llama_server.go`
of 0.40.4: `shift` is an option of the model's process, and the process itself refuses a long prompt."""

import json

import openai
import pytest
from conftest import running, until
from model_server import Handler, ModelServer
from model_workers import client_of, worker

NAME, CONTEXT = "tiny:latest", 4096


class Ollama(Handler):
    def do_GET(self):
        if self.path == "/":
            self.begin(200)
            self.chunk("Ollama is running")
            return self.chunk("")
        loaded = [{"name": NAME, "context_length": CONTEXT}] if self.server.loads else []
        pages = {"/api/version": {"version": self.server.version}, "/api/ps": {"models": loaded}}
        pages |= {"/api/tags": {"models": [{"name": NAME, "digest": "1"}]}, "/v1/models": {"data": [{"id": NAME}]}}
        return self.answer(200 if self.path in pages else 404, pages.get(self.path, {}))

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/api/show":
            return self.answer(200, {"template": ""})
        if not body.get("model"):
            return self.answer(400, {})
        if self.server.loads[-1:] != [shift := body.get("shift", True)]:
            self.server.loads.append(shift)
        tokens = sum(len(message["content"]) for message in body.get("messages", []))
        if tokens >= CONTEXT and body.get("truncate") is False:
            return self.answer(400, {"error": f"request ({tokens} tokens) exceeds the available context size"})
        usage = {"prompt_tokens": min(tokens, CONTEXT // 2), "completion_tokens": 1}
        answer = {"choices": [{"message": {"content": "a"}}], "usage": usage}
        return self.answer(200, answer if self.path.startswith("/v1") else {"done": True, "prompt_eval_count": tokens})


@pytest.fixture(scope="module")
def devnet(tmp_path_factory):
    with running(tmp_path_factory.mktemp("ollama"), 1, "--workers", 0) as devnet:
        yield devnet


@pytest.mark.parametrize(("version", "gets_shift"), [("0.40.4", False), ("0.30.0", False), ("0.24.0", True)])
def test_only_an_older_ollama_is_told_not_to_shift_and_a_long_prompt_is_refused(devnet, version, gets_shift):
    client, own = client_of(devnet)

    def chat(text):
        return client.chat.completions.create(model=NAME, messages=[{"role": "user", "content": text}])

    with ModelServer() as server, client, own:
        server.RequestHandlerClass, server.version, server.loads = Ollama, version, []
        with worker(devnet, server.url):
            until(lambda: any((it.ready_workers, it.context_length) == (1, CONTEXT) for it in client.models.list()))
            assert [chat("hello").usage.prompt_tokens for _ in range(3)] == [5] * 3
            with pytest.raises(openai.BadRequestError) as refused:
                chat("a" * CONTEXT)
        server.shutdown()
    assert refused.value.code == "context_length_exceeded"
    assert (server.loads != [True]) == gets_shift, "each entry is one load of the model"
