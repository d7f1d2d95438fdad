"""Workers with a model's server, which a test starts on a network without any."""

import contextlib
import json
import os
import subprocess
import tempfile
from pathlib import Path

import openai
from conftest import until

from ciro import Client


@contextlib.contextmanager
def worker(devnet, url, server="", more=""):
    """Yields the worker's id once it is registered. `server` are further keys of the server, `more` further tables."""
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "worker.toml")
        config.write_text(f'[jobs.model.server]\nurl = "{url}"\nparallel = 20\n{server}\n{more}')
        program = Path(os.environ["CIRO_BIN_DIR"], "ciro-worker")
        # Otherwise the next test would see this worker's models until its heartbeats are missed.
        command = [program, "--leave", "--config", config, "--data-dir", f"{directory}/data"]
        command += ["--network", "ciro-devnet", *(f"--coordinator={it}" for it in devnet.p2p_addresses())]
        process = subprocess.Popen(command, env={**os.environ, "RUST_LOG": "warn"})
        try:
            described = Path(directory, "data/worker.json")
            id = json.loads(until(lambda: described.exists() and described.read_text()))["worker_id"]
            until(lambda: id in devnet.administer("--json", "worker", "list"))
            yield id
        finally:
            process.terminate()
            process.wait()


def client_of(devnet, *options, node=-1):
    """The official client with a new token, and ours with the same one."""
    token = devnet.administer("token", "create", "--name", os.urandom(4).hex(), "--can", "submit", *options)
    url = devnet.urls()[node]
    return openai.OpenAI(base_url=f"{url}/v1", api_key=token, max_retries=0), Client(url, token=token)


def until_ready(client, model, workers=1):
    return until(lambda: [it for it in client.models.list() if (it.id, it.ready_workers) == (model, workers)])[0]


def options(**fields):
    return {"extra_headers": {"X-Ciro-Options": json.dumps(fields)}}
