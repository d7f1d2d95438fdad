"""The real JupyterLab and TensorBoard, as the guide starts them, in a container without a network."""

import json
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import PYTHON_IMAGE, running, until
from run_user import Terminal, User
from test_ssh import free_port, page_at

BROWSER_PYTHON = os.environ.get("CIRO_TEST_BROWSER_PYTHON")
pytestmark = pytest.mark.skipif(not (BROWSER_PYTHON and PYTHON_IMAGE), reason="scripts/test.sh notebooks")

CELL = {"cell_type": "code", "id": "a", "metadata": {}, "outputs": [], "execution_count": None}
NOTEBOOK = {
    "cells": [{**CELL, "source": "open('ran', 'w').write('yes'); print('the answer is', 6 * 7)"}],
    "metadata": {"kernelspec": {"name": "python3", "display_name": "Python 3"}},
    "nbformat": 4,
    "nbformat_minor": 5,
}
TRAINER = """
import time
from tensorboard.summary import Writer
writer = Writer("runs")
for step in range(600):
    writer.add_scalar("my_loss", 1 / (step + 1), step)
    writer.flush()
    time.sleep(1)
"""
ROOM = ["--cpus", "1", "--memory", "1g"]


@pytest.fixture
def user(tmp_path):
    with running(tmp_path / "network", 1, "--workers", 1, "--containers") as devnet:
        yield User(devnet, tmp_path)


def browse(kind, url):
    subprocess.run([BROWSER_PYTHON, Path(__file__).with_name("programs") / "browser.py", kind, url], check=True)


def test_a_notebook_opens_by_one_command_and_its_files_come_back(user):
    user.write({"requirements.txt": "jupyterlab", "a.ipynb": json.dumps(NOTEBOOK)})
    port = free_port()
    with user.running(*ROOM, "--port", f"8888:{port}", "jupyter", "lab") as run:
        until(lambda: " runs on " in run.shown() or run.poll(), seconds=900)
        token = until(lambda: re.search(r"/lab\?token=(\w+)", run.shown()))[1]
        until(lambda: page_at(port, "api"))
        browse("notebook", f"http://localhost:{port}/lab/tree/a.ipynb?token={token}")
        run.send_signal(signal.SIGINT)
        assert run.wait() == 130
    assert user.fetched()["ran"] == "yes" and "without a network" in run.shown()


def test_tensorboard_shows_a_running_training(user):
    user.write({"requirements.txt": "tensorboard", "train.py": TRAINER})
    user.run(*ROOM, "--detach", "python", "train.py")
    port = free_port()
    with Terminal(user, "ssh", user.name, "--port", f"6006:{port}", "--", "tensorboard", "--logdir", "runs"):
        until(lambda: b"my_loss" in (page_at(port, "data/plugin/scalars/tags") or b""))
        browse("board", f"http://localhost:{port}/")
