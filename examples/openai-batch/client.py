"""Answers a file in the form of OpenAI's batches, with a job for each line: client.py REQUESTS.jsonl >ANSWERS.jsonl"""

import hashlib
import json
import sys
from pathlib import Path
from typing import Any

import ciro


def line_for(request: dict[str, Any], outcome: ciro.Result | ciro.JobFailed) -> dict[str, Any]:
    line = {"id": outcome.job_id, "custom_id": request["custom_id"], "response": None, "error": None}
    if isinstance(outcome, ciro.JobFailed):
        return {**line, "error": {"code": outcome.code, "message": str(outcome)}}
    return {**line, "response": {"status_code": 200, "request_id": outcome.job_id, "body": json.loads(outcome.content)}}


def main(path: Path) -> None:
    text = path.read_bytes()
    requests = [json.loads(line) for line in text.splitlines() if line.strip()]
    targets = {(request["body"]["model"], request["url"]) for request in requests}
    if len(targets) != 1:
        sys.exit("all lines must have the same model and the same url")
    model, url = targets.pop()
    bodies = [json.dumps(request["body"]) for request in requests]
    with ciro.Client() as client:
        # With this key, a second run for the same file finds the jobs of the first.
        jobs = client.map("model", bodies, model=model, model_path=url, key=hashlib.sha256(text).hexdigest())
        for request, outcome in zip(requests, jobs.results(return_exceptions=True), strict=True):
            print(json.dumps(line_for(request, outcome)))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
