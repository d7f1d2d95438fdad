"""A function with a GPU gets a PyTorch that can use it. nvidia-smi is a script, and PyTorch a tiny wheel."""

import contextlib
import json
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from conftest import until
from test_pools_cases import last_release  # noqa: F401
from test_projects import install_here, publish, server  # noqa: F401

from ciro import CiroError, RemoteError
from ciro._functions import bundle
from ciro._packages import gpus

pytestmark = pytest.mark.usefixtures("server")

CONFIG = """
[jobs.python3_{minor}]
command = ["{python}", "-S", "{{files}}/.ciro-packages/ciro_runner.py", "{{files}}", "{{outputs}}"]
env = {{ DRIVER = "{cuda}", CAPABILITY = "{capability}" }}
"""
NVIDIA_SMI = """#!/bin/sh
[ $# = 0 ] && echo 'CUDA Version: {cuda} |' || echo 'NVIDIA GeForce, 24564, {capability}, GPU-a, P8, [N/A], None, 1'
"""


def publish_torch(index, version, cuda):
    (path,) = publish(index, "torch", version, source="#")
    with zipfile.ZipFile(path, "a") as file:
        file.writestr("torch/version.py", f"__version__ = {version!r}\ncuda: 'str | None' = {cuda!r}\n")
    return path


@contextlib.contextmanager
def gpu_worker(devnet, cuda, capability="8.9"):
    home = Path(f"cuda-{cuda}-{capability}").absolute()
    home.mkdir()
    (home / "nvidia-smi").write_text(NVIDIA_SMI.format(cuda=cuda, capability=capability))
    (home / "nvidia-smi").chmod(0o755)
    config = CONFIG.format(minor=sys.version_info.minor, python=sys.executable, cuda=cuda, capability=capability)
    (home / "worker.toml").write_text(config)
    command = [Path(os.environ["CIRO_BIN_DIR"], "ciro-worker"), "--config=worker.toml", "--data-dir=data", "--leave"]
    env = {**os.environ, "PATH": f"{home}:{os.environ['PATH']}", "RUST_LOG": "error"}
    with subprocess.Popen([*command, f"--coordinator={devnet.p2p_addresses()[0]}"], cwd=home, env=env) as process:
        try:
            until((home / "data/worker.json").exists)
            yield
        finally:
            process.terminate()


@pytest.mark.long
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


@pytest.mark.long
def test_a_build_waits_for_a_gpu_for_which_it_has_kernels(devnet, ciro):
    publish_torch("public", "2.9.0+cu128", "12.8")
    capability = ciro.function(packages=["torch==2.9.0+cu128"], resources={"gpus": 1})(lambda: os.environ["CAPABILITY"])
    with gpu_worker(devnet, "12.8", "6.1"):
        call = capability.submit()
        until(lambda: "min_compute_capability" in (why := str(call.job.explain())) and "6.1" in why)
        with gpu_worker(devnet, "12.8", "7.0"):
            assert call.result(120) == "7.0"


@pytest.mark.parametrize(
    ("version", "cuda", "machine", "oldest"),
    [
        ("2.7.1+cu128", "12.8", "x86_64", "7.5"),
        ("2.8.0+cu129", "12.9", "x86_64", "7.0"),
        ("2.10.0", "12.8", "x86_64", "7.0"),
        ("2.11.0+cu128", "12.8", "x86_64", "7.5"),
        ("2.11.0+cu126", "12.6", "x86_64", "5.0"),
        ("2.11.0+cu130", "13.0", "x86_64", "7.5"),
        ("2.11.0+cu130", "13.0", "aarch64", "8.0"),
        # The table lists none of these.
        ("2.4.0+cu118", "11.8", "x86_64", None),
        ("2.9.0a0+git1234", "12.8", "x86_64", None),
        ("3.0.0+cu140", "14.0", "x86_64", "7.5"),
    ],
)
def test_each_build_has_its_oldest_gpu(version, cuda, machine, oldest):
    resources = gpus.resources_for({"version": version, "cuda": cuda}, machine, {"gpus": 1}, None)
    assert resources.get("min_compute_capability") == oldest


def test_the_requirements_of_the_user_win_and_are_not_weakened():
    def sent(**own):
        return gpus.resources_for({"version": "2.9.0+cu128", "cuda": "12.8"}, "x86_64", own, None)

    assert sent(min_compute_capability="6.1") == {"min_compute_capability": "6.1"}
    assert sent(min_cuda="12.8") == {"min_cuda": "12.8", "min_compute_capability": "7.0"}


def test_the_error_of_a_gpu_that_is_too_new_names_the_build_that_fits(ciro):
    @ciro.function()
    def train():
        raise RuntimeError("CUDA error: no kernel image is available for execution on the device")

    with pytest.raises(RemoteError, match=r"RTX 5090.*torch==2\.9\.0\+cu128"):
        train.remote()


MAP = """
import ciro, json, sys
function = ciro.Client().function(packages=["torch==2.9.0+cu128"], resources=json.loads(sys.argv[2]))(lambda x: 2 * x)
try:
    calls = function.map([1, 2], key=sys.argv[1])
    print([job.id for job in calls.jobs], list(calls))
except ciro.ApiError as error:
    print(error.code)
"""


@pytest.mark.long
@pytest.mark.parametrize("resources", [{"gpus": 1}, {"min_cuda": "12.8"}])
def test_a_keyed_map_continues_with_the_limit_that_it_was_submitted_with(devnet, last_release, resources):  # noqa: F811
    publish_torch("public", "2.9.0+cu128", "12.8")
    Path("main.py").write_text(MAP)

    def run(key, more, **env):
        command = [sys.executable, "main.py", f"{key} {resources}", json.dumps(resources | more)]
        return subprocess.check_output(command, env={**os.environ, "CIRO_NODE": devnet.urls()[0], **env}, text=True)

    with gpu_worker(devnet, "12.8"):
        old, new = run("old", {}, PYTHONPATH=last_release), run("new", {})
        assert old.endswith("[2, 4]\n") and new.endswith("[2, 4]\n")
        assert (run("old", {}), run("new", {})) == (old, new)
        assert run("old", {"min_compute_capability": "8.0"}) == "idempotency_conflict\n"
