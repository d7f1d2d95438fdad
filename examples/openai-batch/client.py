"""Answers a file in the form of OpenAI's batches, with a job for each line: client.py REQUESTS.jsonl >ANSWERS.jsonl

It checks the whole file before it submits anything. Another run repeats only the lines that have changed or failed.
"""

import codecs
import hashlib
import itertools
import json
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import ciro

URLS = ("/v1/chat/completions", "/v1/completions", "/v1/embeddings", "/v1/responses")
SUBMITTED_AT_ONCE = 16
EXPLAIN_AFTER_SECS = 5


class Request(NamedTuple):
    line: int
    custom_id: str | int
    url: str
    model: str
    body: str


def read(path: Path) -> list[Request]:
    """Exits with a message for each bad line."""
    content = path.read_bytes()
    # PowerShell writes UTF-16.
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        content = content.decode("utf-16").encode()
    requests: dict[str | int, Request] = {}
    problems = []
    for number, line in enumerate(content.removeprefix(codecs.BOM_UTF8).splitlines(), 1):
        try:
            if line.strip():
                request = parse(number, line)
                check_against(requests, request)
                requests[request.custom_id] = request
        except ValueError as error:
            problems.append(f"{path}, line {number}: {error}")
    if problems or not requests:
        sys.exit("\n".join([*(problems or [f"{path} has no requests"]), "Nothing was submitted."]))
    return list(requests.values())


def parse(number: int, line: bytes) -> Request:
    try:
        fields = json.loads(line.decode())
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8: save the file in that encoding") from None
    except json.JSONDecodeError as error:
        raise ValueError(f"it is not JSON at column {error.colno}: {error.msg}") from None
    if not isinstance(fields, dict):
        raise ValueError("it must be one JSON object")
    custom_id, url, body = fields.get("custom_id"), fields.get("url"), fields.get("body")
    if not isinstance(custom_id, str | int) or custom_id == "":
        raise ValueError("it needs a custom_id, which is a text")
    if fields.get("method", "POST") != "POST":
        raise ValueError("its method must be POST")
    if not isinstance(url, str) or url not in URLS:
        raise ValueError(f"its url must be one of {', '.join(URLS)}")
    if not isinstance(body, dict) or not isinstance(body.get("model"), str) or not body["model"]:
        raise ValueError("it needs a body with the name of a model")
    if body.get("stream"):
        raise ValueError('a batch has no streams: remove "stream"')
    # Only the top level is sorted, because the order inside a schema can change a model's answer.
    return Request(number, custom_id, url, body["model"], json.dumps(dict(sorted(body.items())), allow_nan=False))


def check_against(earlier: dict[str | int, Request], request: Request) -> None:
    if twin := earlier.get(request.custom_id):
        raise ValueError(f"line {twin.line} has the custom_id {request.custom_id!r} too")
    # A job for a mistyped model would wait for a worker forever.
    first = next(iter(earlier.values()), request)
    if (request.model, request.url) != (first.model, first.url):
        raise ValueError(f"it must have the model and the url of line {first.line}: {first.model} and {first.url}")


def job_for(client: ciro.Client, request: Request) -> ciro.Job:
    """The job of an earlier run, or a new one if that has failed, was cancelled or has been removed."""
    # The key has no line number, so a line may move. Equal bodies get their own answers, because their ids differ.
    digest = hashlib.sha256(json.dumps([request.custom_id, request.url, request.body]).encode()).hexdigest()
    for turn in itertools.count():
        try:
            if job := job_with_key(client, request, f"{digest} {turn}"):
                return job
        except ciro.ApiError as error:
            if error.code != "job_forgotten":
                sys.exit(f"line {request.line} was refused: {error}\nThe jobs of other lines continue.")
    raise AssertionError("the turns never end")


def job_with_key(client: ciro.Client, request: Request, key: str) -> ciro.Job | None:
    """None if the key's job has ended without an answer."""
    try:
        (job,) = client.jobs(key)
    except ciro.CiroError as error:
        if error.code != "unknown_key":
            raise
        return client.map("model", [request.body], model=request.model, model_path=request.url, key=key)[0]
    try:
        return job if job.wait(timeout=0) == "completed" else None
    except TimeoutError:
        return job


def wait_for(request: Request, job: ciro.Job, told: set[str]) -> None:
    """Says why a job waits for a worker. `told` has the reasons that were said before."""
    while True:
        try:
            job.wait(timeout=EXPLAIN_AFTER_SECS)
            return
        except TimeoutError:
            why = job.explain()
        if why["state"] == "pending" and why["reason"] not in told:
            told.add(why["reason"])
            print(f"line {request.line} waits for the model {request.model}: {why['detail']}", file=sys.stderr)


def answer_to(request: Request, job: ciro.Job) -> dict[str, Any]:
    line = {"id": job.id, "custom_id": request.custom_id, "response": None, "error": None}
    try:
        body = json.loads(job.result().content)
    except ciro.JobFailed as failure:
        return {**line, "error": {"code": failure.code, "message": str(failure)}}
    return {**line, "response": {"status_code": 200, "request_id": job.id, "body": body}}


def main(path: Path) -> None:
    requests = read(path)
    with ciro.Client() as client, ThreadPoolExecutor(SUBMITTED_AT_ONCE) as pool:
        jobs = list(pool.map(lambda request: job_for(client, request), requests))
        told, failed = set[str](), list[int]()
        for request, job in zip(requests, jobs, strict=True):
            wait_for(request, job, told)
            answer = answer_to(request, job)
            print(json.dumps(answer))
            if answer["error"]:
                failed.append(request.line)
    if failed:
        summary = f"{len(failed)} of {len(requests)} requests have failed, the first in line {failed[0]}"
        print(f'{summary}. Their answers have an "error". The same command repeats them.', file=sys.stderr)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    try:
        main(Path(sys.argv[1]))
    except (OSError, UnicodeError, ciro.CiroError) as error:
        sys.exit(f"{sys.argv[1]} was not answered: {error}")
    except KeyboardInterrupt:
        sys.exit("The jobs of all submitted lines continue. The same command fetches their answers.")
