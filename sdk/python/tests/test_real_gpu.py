"""PyTorch in a sandbox on a real GPU. CIRO_TEST_TORCH names a directory with it, which every account can read."""

import os
import subprocess
import sys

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
