"""The example that answers a file in the form of OpenAI's batches."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import ROOT, running, until
from model_server import MODEL, ModelServer

from ciro import ApiError, Client


@pytest.fixture(scope="module")
def server():
    with ModelServer() as server:
        yield server
        server.shutdown()


def running_with(server, directory, **env):
    return running(directory, 1, CIRO_WORKER__JOBS__MODEL__SERVER__URL=f"{server.url}/v1/", **env)


@pytest.fixture(scope="module")
def devnet(server, tmp_path_factory):
    with running_with(server, tmp_path_factory.mktemp("batch")) as devnet:
        yield devnet


def line(custom_id, text, url="/v1/chat/completions", **more):
    body = {"model": MODEL, "messages": [{"role": "user", "content": text}], **more}
    return json.dumps({"custom_id": custom_id, "method": "POST", "url": url, "body": body}, ensure_ascii=False)


def command_for(devnet, lines, encoding="utf-8"):
    Path("requests.jsonl").write_text("\r\n".join(lines), encoding)
    command = [sys.executable, ROOT / "examples/openai-batch/client.py", "requests.jsonl"]
    return {"args": command, "env": {**os.environ, "CIRO_NODE": devnet.urls()[0]}, "text": True}


def run(*arguments):
    return subprocess.run(**command_for(*arguments), capture_output=True, timeout=300)


def answers(*arguments):
    done = run(*arguments)
    assert done.returncode == 0, done.stderr
    return {it["custom_id"]: it for it in map(json.loads, done.stdout.splitlines())}


def text_of(answer):
    return answer["response"]["body"]["choices"][0]["message"]["content"]


def test_each_bad_line_is_named_before_anything_is_submitted(devnet, cli):
    problems = {
        line("good", "again"): "line 1 has the custom_id 'good' too",
        line(None, "x"): "needs a custom_id",
        line("stream", "x", stream=True): 'remove "stream"',
        line("url", "x", url="/v1/chat"): "its url must be one of",
        line("no model", "x", model=None): "the name of a model",
        line("typo", "x", model="tinny"): "the model and the url of line 1",
        line("nan", "x", temperature=float("nan")): "not JSON compliant",
        line("latin", "café"): "not UTF-8",
        line("cut", "x")[:-1]: "not JSON at column",
        "[]": "one JSON object",
    }
    before = cli("--json", "job", "list", "--state", "all").stdout

    done = run(devnet, [line("good", "x"), "", *problems], "latin-1")

    *named, last = done.stderr.splitlines()
    assert (done.returncode, done.stdout, last) == (1, "", "Nothing was submitted.")
    for number, (message, problem) in enumerate(zip(named, problems.values(), strict=True), 3):
        assert message.startswith(f"requests.jsonl, line {number}: ") and problem in message
    assert json.loads(cli("--json", "job", "list", "--state", "all").stdout)["jobs"] == json.loads(before)["jobs"]


@pytest.mark.long
def test_another_run_repeats_only_the_lines_that_have_changed_or_failed(devnet, server):
    kept = [line("a", "café"), line("equal", "café"), line("refused", "!400")]
    first = answers(devnet, [*kept, line("edited", "old")])
    assert first["a"]["id"] != first["equal"]["id"] and first["refused"]["error"]["code"] == "http_status"
    server.bodies.clear()

    second = answers(devnet, [line("inserted", "new"), line("edited", "changed"), *kept], "utf-8-sig")

    assert list(second) == ["inserted", "edited", "a", "equal", "refused"]
    assert [text_of(it) for it in second.values() if it["response"]] == ["new", "changed", "café", "café"]
    assert {it["messages"][0]["content"] for it in server.bodies} == {"new", "changed", "!400"}
    assert answers(devnet, kept[:1], "utf-16") == {"a": first["a"]}


def test_only_the_order_of_keys_inside_the_body_changes_a_line(devnet):
    def id_with(**more):
        return answers(devnet, [line("ordered", "x", **more)])["ordered"]["id"]

    first = id_with(seed=1, metadata={"a": "1", "b": "2"})
    assert id_with(metadata={"a": "1", "b": "2"}, seed=1) == first
    assert id_with(seed=1, metadata={"b": "2", "a": "1"}) != first


def test_failed_lines_are_counted_on_standard_error(devnet):
    done = run(devnet, [line("fine", "x"), line("wrong", "!400")])
    assert done.returncode == 0 and "1 of 2 requests have failed, the first in line 2" in done.stderr
    assert run(devnet, [line("fine", "x")]).stderr == ""


@pytest.mark.long
def test_a_model_that_no_worker_has_is_named(devnet):
    with subprocess.Popen(**command_for(devnet, [line("a", "x", model="tinny")]), stderr=subprocess.PIPE) as process:
        try:
            assert process.stderr.readline().startswith("line 1 waits for the model tinny: ")
        finally:
            process.kill()


@pytest.mark.long
def test_a_line_whose_job_was_removed_is_answered_again(server, tmp_path):
    def is_removed(job):
        client.map("noop", [b""] * 50).wait()
        try:
            return not job.info()
        except ApiError:
            return True

    short = {"CIRO__JOBS__HOT": "16", "CIRO__JOBS__RETENTION_COUNT": "16"}
    with running_with(server, tmp_path / "net", **short) as devnet, Client(devnet.urls()) as client:
        first = answers(devnet, [line("a", "one")])["a"]
        until(lambda: is_removed(client.job(first["id"])))
        second = answers(devnet, [line("a", "one")])["a"]
    assert text_of(second) == "one" and second["id"] != first["id"]
