"""Makes sure that a function with a GPU gets a PyTorch that can use it, and a worker whose driver fits that PyTorch."""

import re
from pathlib import Path
from typing import TypedDict

from ..._errors import CiroError
from ..._transport import log
from ..options import FunctionOptions

# The first feature level at which a job can require a CUDA version.
LEVEL = 6


class Torch(TypedDict):
    """The PyTorch among a function's packages."""

    version: str
    # Such as "12.8"; empty for a build without CUDA.
    cuda: str


def torch_in(tree: Path) -> Torch | None:
    path = tree / "torch/version.py"
    if not path.is_file():
        return None
    values = dict(
        re.findall(r"""^(__version__|cuda)\b[^=\n]*=\s*['"]([^'"]+)""", path.read_text("utf-8"), re.MULTILINE)
    )
    return {"version": values.get("__version__", ""), "cuda": values.get("cuda", "")}


def needs_gpu(options: FunctionOptions) -> bool:
    resources, needs = options.get("resources") or {}, options.get("requirements")
    has_memory = isinstance(needs, dict) and bool(needs.get("min_gpu_memory_gb"))
    return has_memory or any(map(resources.get, ["gpus", "gpu_model", "min_cuda", "min_compute_capability"]))


def check_build(torch: Torch | None, is_pinned: bool) -> None:
    """For a function with a GPU. A build without CUDA would run on the CPU, and the GPU would still be paid."""
    if not torch or torch["cuda"]:
        return
    detail = f"the function reserves a GPU, but workers would get torch {torch['version']}, which cannot use one"
    if not is_pinned:
        hint = 'Name a build with CUDA, such as packages=["torch==2.9.0+cu128"], or leave out the index for the CPU.'
        raise CiroError("packages", detail, hint)
    log.warning("%s; it is sent because it is pinned", detail)


def resources_for(torch: Torch | None) -> dict[str, str | bool]:
    """A build runs with every driver of its major version. CUDA 13 has dropped the GPUs below 7.5."""
    if not torch or not torch["cuda"]:
        return {}
    major = int(torch["cuda"].partition(".")[0])
    capability = {"min_compute_capability": "7.5"} if major >= 13 else {}
    return {"min_cuda": f"{major}.0", **capability, "accept_undeclared": True}
