"""A function with a GPU gets a PyTorch that can use it. nvidia-smi is a script, and PyTorch a tiny wheel."""

import contextlib
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from conftest import until
from test_projects import install_here, publish, server  # noqa: F401

from ciro import CiroError
from ciro._functions.packages import bundle

pytestmark = pytest.mark.usefixtures("server")

CONFIG = """
[jobs.python3_{minor}]
command = ["{python}", "-S", "{{files}}/.ciro-packages/ciro_runner.py", "{{files}}", "{{outputs}}"]
env = {{ DRIVER = "{cuda}" }}
"""
NVIDIA_SMI = """#!/bin/sh
[ $# = 0 ] && echo 'CUDA Version: {cuda} |' || echo 'NVIDIA GeForce RTX 4090, 24564, 8.9, GPU-a, P8, [N/A], None, 1'
"""


def publish_torch(index, version, cuda):
    (path,) = publish(index, "torch", version, source="#")
    with zipfile.ZipFile(path, "a") as file:
        file.writestr("torch/version.py", f"__version__ = {version!r}\ncuda: 'str | None' = {cuda!r}\n")
    return path


@contextlib.contextmanager
def gpu_worker(devnet, cuda):
    home = Path(f"cuda-{cuda}").absolute()
    home.mkdir()
    (home / "nvidia-smi").write_text(NVIDIA_SMI.format(cuda=cuda))
    (home / "nvidia-smi").chmod(0o755)
    (home / "worker.toml").write_text(CONFIG.format(minor=sys.version_info.minor, python=sys.executable, cuda=cuda))
    command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-worker"), "--config=worker.toml", "--data-dir=data", "--leave"]
    env = {**os.environ, "PATH": f"{home}:{os.environ['PATH']}", "RUST_LOG": "error"}
    with subprocess.Popen([*command, f"--coordinator={devnet.nodes()[0]['p2p']}"], cwd=home, env=env) as process:
        try:
            until((home / "data/worker.json").exists)
            yield
        finally:
            process.terminate()


def test_a_client_with_the_cpu_build_sends_cuda_to_the_worker_whose_driver_fits(devnet, ciro):
    install_here(publish_torch("elsewhere", "2+cpu", None))
    publish_torch("public", "2", "13.0")

    @ciro.function(packages=["torch"], resources={"gpus": 1})
    def versions():
        return os.environ["DRIVER"], [path.name for path in Path(sys.argv[0]).parent.glob("torch-*")]

    with gpu_worker(devnet, "12.2"):
        call = versions.submit()
        until(lambda: "min_cuda" in (why := str(call.job.explain())) and "12.2" in why)
        with gpu_worker(devnet, "13.0"):
            assert call.result(120) == ("13.0", ["torch-2.dist-info"])


def test_a_pinned_variant_wins_and_a_cpu_build_is_never_sent_in_silence(caplog):
    def sent(package):
        return bundle.prepare([package], "x86_64", needs_gpu=True).torch

    install_here(publish_torch("public", "2+cpu", None))
    publish_torch("public", "1+cpu", None)
    publish_torch("public", "2", "13.0")
    publish_torch("public", "3+cu128", "12.8")
    assert [sent(it)["version"] for it in ["torch", "torch==3+cu128"]] == ["2", "3+cu128"]
    with pytest.raises(CiroError, match=r"torch 1\+cpu, which cannot use one"):
        sent("torch==1")
    assert sent("torch==2+cpu")["cuda"] == "" and "because it is pinned" in caplog.text
