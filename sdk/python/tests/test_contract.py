"""The package against the API's description, and the guide against a real network."""

import ast
import json
import os
import re
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from conftest import ROOT

import ciro

# The fields of answers that the package reads, by schema.
READ = {
    "Balance": ["client", "available", "reserved", "spent"],
    "BatchAnswer": ["results", "applied_index"],
    "BatchItem": ["index", "status", "id", "state", "problem"],
    "Checkpoint": ["sha256", "size"],
    "Currency": ["symbol", "decimals"],
    "Explanation": ["state", "reason", "detail"],
    "FileList": ["max_file_bytes"],
    "Job": [
        "id",
        "state",
        "attempt",
        "redundancy",
        "error",
        "saved",
        "given_up",
        "save_failure",
        "save_every_secs",
        "owed",
        "worker_trusted",
    ],
    "JobEnd": ["state", "applied_index", "session", "result"],
    "JobType": ["type", "images"],
    "JobTypes": ["job_types"],
    "JobResult": [
        "attempt",
        "worker_id",
        "output",
        "output_ref",
        "output_sha256",
        "duration_ms",
        "signature",
        "paid_for_ms",
        "owed",
        "rounding",
        "billed_by_stranger",
        "log_is_empty",
    ],
    "Exposure": ["price", "timeout_secs"],
    "JobStatus": ["id", "state", "applied_index"],
    "KeyedJobs": ["all_ids", "removed_ids"],
    "LogPart": ["data", "offset", "next_offset", "size", "ended"],
    "MapSize": ["calls", "per_job"],
    "OutputRef": ["size"],
    "Problem": ["code", "detail", "hint", "field"],
    "Statement": ["client", "month", "is_final", "currency", "opening", "entries", "spent", "closing"],
    "StatementEntry": ["at", "kind", "amount", "note"],
    "Upload": ["stored", "offset"],
}
WRITTEN = {
    "AttachmentIn": ["name", "sha256", "size", "unpack", "output_of", "outputs_of", "uri"],
    "Submission": [
        "type",
        "payload",
        "input",
        "input_of",
        "map",
        "map_size",
        *ciro.JobOptions.__annotations__.keys() - {"exclude", "save_every", "save_grace"},
    ],
}
# The description has no schema of events. The other names are keys of the package's own dictionaries.
NOT_DESCRIBED = {"after", "seq", "job_id", "first_available", "url", "token", "max_price", "files"}
# Those of the file with the members of a login, and the name in the status of a caller.
NOT_DESCRIBED |= {"login", "name", "members", "first"}


@pytest.fixture(scope="module")
def api(devnet):
    with urllib.request.urlopen(f"{devnet.urls()[0]}/openapi.json") as answer:
        return json.load(answer)


def source_nodes():
    return [node for path in Path(ciro.__file__).parent.glob("*.py") for node in ast.walk(ast.parse(path.read_text()))]


def test_the_api_has_every_field_that_the_package_uses(api):
    schemas = api["components"]["schemas"]
    for name, fields in [*READ.items(), *WRITTEN.items()]:
        assert set(fields) <= set(schemas[name]["properties"]), name
    # Only the command line takes parents from a tag, so only it notes their stages.
    assert {*WRITTEN["Submission"], "stages"} == set(schemas["Submission"]["properties"]), "JobOptions lacks a field"
    reads = [node for node in source_nodes() if isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Load)]
    keys = {node.slice.value for node in reads if isinstance(getattr(node.slice, "value", None), str)}
    assert set(filter(str.islower, keys)) <= NOT_DESCRIBED.union(*READ.values()), "READ lacks a field"


def test_the_api_has_every_code_that_the_package_reacts_to(api):
    codes = ["already_finished", "body_timeout", "log_unreachable", "no_log", "unknown_attempt", "unreadable_body"]
    for code in [*codes, "upload_offset", *ciro._transport.NO_ROOM]:
        assert code in json.dumps(api)


def test_the_code_of_the_guide_runs(devnet):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/python.md").read_text(), re.DOTALL)
    Path("texts").mkdir()
    for name, text in [("a.txt", "one two"), ("b.txt", "three")]:
        Path("texts", name).write_text(text)
    env = {**os.environ, "CIRO_NODE": devnet.urls()[0]}
    subprocess.run([sys.executable, "-c", "\n".join(blocks)], env=env, check=True, timeout=300)
    assert Path("total.txt").read_text() == "3\n"
