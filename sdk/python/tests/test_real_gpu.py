"""PyTorch in a sandbox on a real GPU. CIRO_TEST_TORCH names a directory with it, which every account can read."""

import contextlib
import json
import os
import statistics
import subprocess
import sys
import time

import pytest
from conftest import until
from sandbox_lab import sandbox_lab

PACKAGES = os.environ.get("CIRO_TEST_TORCH")
TRAINING = """
import torch, torch.distributed as dist
from torch._dynamo.utils import counters

if __name__ == "__main__":
    torch.manual_seed(0)
    dist.init_process_group("nccl", init_method="tcp://127.0.0.1:29517", rank=0, world_size=1)
    data = torch.utils.data.TensorDataset(torch.randn(512, 32), torch.randn(512, 1))
    model = torch.nn.Sequential(torch.nn.Linear(32, 64), torch.nn.GELU(), torch.nn.Linear(64, 1)).cuda()
    compiled, optimizer = torch.compile(model), torch.optim.SGD(model.parameters(), lr=0.01)
    for inputs, targets in torch.utils.data.DataLoader(data, batch_size=64, num_workers=2, pin_memory=True):
        loss = (compiled(inputs.cuda()) - targets.cuda()).square().mean()
        optimizer.zero_grad()
        loss.backward()
        for parameter in model.parameters():
            dist.all_reduce(parameter.grad)
        optimizer.step()
    dist.destroy_process_group()
    print(f"{loss.item():.5f}", counters["inductor"]["fxgraph_cache_miss"] > 0)
"""
# In a script, the client only warns of this variable.
SEARCH = """
import os, sys
os.environ["CUDA_VISIBLE_DEVICES"] = sys.argv[1]
import torch
print(torch.cuda.is_available())
"""


@pytest.mark.skipif(not PACKAGES, reason="scripts/test.sh --all real_gpu runs it")
def test_real_gpu_gives_the_results_of_a_run_outside_and_only_to_a_run_that_has_reserved_it(tmp_path):
    with sandbox_lab(tmp_path) as lab:
        lab.pc("pc", [PACKAGES])
        user = lab.user("ann")
        user.write({"train.py": TRAINING, "search.py": SEARCH})
        until(lambda: any(it["directories"] for kind in user.get("/job-types")["job_types"] for it in kind["offers"]))
        outside = subprocess.check_output(
            [sys.executable, "train.py"], cwd=user.project, env=os.environ | {"PYTHONPATH": PACKAGES}, text=True
        )
        options = ["--no-packages", "--memory", "4g", "--env", f"PYTHONPATH={PACKAGES}"]
        first, second = (user.run(*options, "--gpus", "1", "python", "train.py").stdout.split() for _ in range(2))
        assert (first, second) == ([outside.split()[0], "True"], [outside.split()[0], "False"])
        uuid = subprocess.check_output(["nvidia-smi", "--query-gpu=uuid", "--format=csv,noheader"], text=True).split()
        for value in ("0", uuid[0]):
            assert user.run(*options, "python", "search.py", value).stdout == "False\n"


# The program computes for a share of each 200 ms.
LOADED = """
import sys, time, torch
share, matrix = float(sys.argv[1]), torch.randn(4096, 4096, device="cuda")
print("computing", flush=True)
end = time.time() + 60
while time.time() < end:
    begun = time.time()
    while time.time() - begun < 0.2 * share:
        matrix @ matrix
        torch.cuda.synchronize()
    time.sleep(0.2 * (1 - share))
print("done", flush=True)
"""


@contextlib.contextmanager
def loads_by_nvidia_smi():
    loads = []
    query = ["nvidia-smi", "--id=0", "--query-gpu=utilization.gpu", "--format=csv,noheader,nounits", "--loop-ms=130"]
    with subprocess.Popen(query, stdout=subprocess.PIPE, text=True) as tool:
        try:
            yield loads
        finally:
            tool.terminate()
            loads += map(int, tool.stdout.read().split())


@pytest.mark.skipif(not PACKAGES, reason="scripts/test.sh --all real_gpu runs it")
def test_real_gpu_shows_its_load_and_goes_to_its_owner_first(tmp_path):
    def summary():
        return json.loads((user.directory() / "ciro-run.json").read_text())["use"]

    with sandbox_lab(tmp_path) as lab:
        pc, user = lab.pc("pc", [PACKAGES]), lab.user("ann")
        user.write({"load.py": LOADED})
        until(lambda: any(it["directories"] for kind in user.get("/job-types")["job_types"] for it in kind["offers"]))
        options = ["--no-packages", "--gpus", "1", "--memory", "4g", "--env", f"PYTHONPATH={PACKAGES}"]
        for share in ("1", "0.5", "0"):
            with user.running(*options, "python", "load.py", share) as client:
                # The worker's mean includes the import of PyTorch, so the reference must too.
                until(lambda: "runs on" in client.shown())
                with loads_by_nvidia_smi() as loads:
                    until(lambda: "done" in client.shown())
                assert client.wait() == 0
            print(summary(), statistics.mean(loads))
            assert abs(summary()["mean_gpu_percent"] - statistics.mean(loads)) <= 10
            assert summary()["has_touched_gpu"]
        assert "never used any" in user.run(*options, "--idle-timeout", "10s", "sleep", "60", code=124).stderr

        own = [sys.executable, "load.py", "1"]
        with subprocess.Popen(own, cwd=user.project, env=os.environ | {"PYTHONPATH": PACKAGES}) as owner:
            until(lambda: "uses the GPU" in json.dumps(pc.status()["causes"]))
            user.run(*options, "--detach", "true")
            until(lambda: "whose owner has been using the GPU" in user("ps").stderr)
            owner.kill()
        until(lambda: '"completed"' in lab.devnet.administer("--json", "job", "get", user.name))


SMALL_TRAINING = """
import json, sys, torch
torch.manual_seed(int(sys.argv[1]))
torch.backends.cudnn.deterministic = True
layers = [torch.nn.Conv2d(3, 32, 3), torch.nn.ReLU(), torch.nn.Flatten(), torch.nn.Linear(28800, 10)]
model = torch.nn.Sequential(*layers).cuda()
optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
for _ in range(4000):
    inputs, targets = torch.randn(64, 3, 32, 32).cuda(), torch.randint(10, (64,)).cuda()
    loss = torch.nn.functional.cross_entropy(model(inputs), targets)
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
json.dump({"loss": loss.item()}, open("metrics.json", "w"))
"""


@pytest.mark.skipif(not PACKAGES, reason="scripts/test.sh --all real_gpu runs it")
def test_real_gpu_is_shared_by_four_trainings_as_well_as_by_hand(tmp_path):
    def timed(work):
        began = time.monotonic()
        return work(), time.monotonic() - began

    def by_hand(at_once):
        env = os.environ | {"PYTHONPATH": PACKAGES, "OMP_NUM_THREADS": "1"}
        line = f"seq 8 | xargs -P {at_once} -n 1 {sys.executable} {user.project}/train.py"
        subprocess.run(line, shell=True, check=True, cwd=tmp_path, env=env)

    def in_sweep(at_once):
        options = ["--no-packages", "--cpus", "1", "--memory", "4g", "--env", f"PYTHONPATH={PACKAGES}"]
        user.run(*options, "--each", "seed=1..8", "--per-gpu", str(at_once), "python", "train.py", "{seed}")
        return [row["loss"] for row in json.loads(user("results", "--json").stdout)]

    with sandbox_lab(tmp_path) as lab:
        pc = lab.pc("pc", [PACKAGES])
        user = lab.user("ann")
        user.write({"train.py": SMALL_TRAINING})
        until(lambda: any(it["directories"] for kind in user.get("/job-types")["job_types"] for it in kind["offers"]))
        gain_by_hand = timed(lambda: by_hand(1))[1] / timed(lambda: by_hand(4))[1]
        until(lambda: "uses the GPU" not in json.dumps(pc.status()["causes"]))
        (single, slow), (shared, fast) = timed(lambda: in_sweep(1)), timed(lambda: in_sweep(4))
        print(f"the gain is {slow / fast:.2f}, and by hand {gain_by_hand:.2f}")
        assert shared == single
        assert slow / fast >= 0.9 * gain_by_hand
