"""Makes sure that a job with a GPU gets a PyTorch that can use it, and a worker that fits that PyTorch."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple, TypedDict

from .._errors import CiroError


class Torch(TypedDict):
    """The PyTorch among a job's packages."""

    version: str
    # Such as "12.8"; empty for a build without CUDA.
    cuda: str


class _Builds(NamedTuple):
    machine: str
    cuda: tuple[str, ...]
    # The first and the last release of PyTorch.
    first: tuple[int, int]
    last: tuple[int, int]
    # The lowest compute capability for which they have kernels.
    oldest_gpu: str


# PyTorch's own builds for Linux. The sources are in github.com/pytorch/pytorch: TORCH_CUDA_ARCH_LIST in
# .ci/manywheel/build_cuda.sh, the CUDA support matrix in RELEASE.md (pull requests 164471, 175253 and 182849), the
# release notes of 2.11, and PYTORCH_RELEASES_CODE_CC in torch/cuda/__init__.py.
_BUILDS = [
    _Builds("x86_64", ("12.6",), (2, 6), (2, 14), "5.0"),
    _Builds("x86_64", ("12.8",), (2, 7), (2, 7), "7.5"),
    _Builds("x86_64", ("12.8", "12.9"), (2, 8), (2, 10), "7.0"),
    _Builds("x86_64", ("12.8", "12.9"), (2, 11), (2, 14), "7.5"),
    _Builds("x86_64", ("13.0", "13.2"), (2, 9), (2, 14), "7.5"),
    _Builds("aarch64", ("12.6", "12.8", "12.9", "13.0", "13.2"), (2, 9), (2, 14), "8.0"),
]
# A job cannot exclude GPUs that are too new, so their error gets this advice. It has the same sources.
NO_KERNELS = (
    "A package has no kernels for this worker's GPU. On a GPU above compute capability 9.0, such as an RTX 5090 or a "
    "B200, PyTorch needs +cu128 (torch 2.7 to 2.11) or +cu130 (from torch 2.9), as in "
    'packages=["torch==2.9.0+cu128"]. On a GPU below 7.5, it needs +cu126, up to torch 2.14.'
)
_CPU_BUILD = 'Name a build with CUDA, such as packages=["torch==2.9.0+cu128"], or leave out the index for the CPU.'


def torch_in(tree: Path) -> Torch | None:
    path = tree / "torch/version.py"
    if not path.is_file():
        return None
    values = dict(
        re.findall(r"""^(__version__|cuda)\b[^=\n]*=\s*['"]([^'"]+)""", path.read_text("utf-8"), re.MULTILINE)
    )
    return {"version": values.get("__version__", ""), "cuda": values.get("cuda", "")}


def check_build(torch: Torch | None, is_pinned: bool, subject: str = "function", hint: str = _CPU_BUILD) -> list[str]:
    """For a job with a GPU, which would be paid although a build without CUDA runs on the CPU. Returns the notes."""
    if not torch or torch["cuda"]:
        return []
    detail = f"the {subject} reserves a GPU, but workers would get torch {torch['version']}, which cannot use one"
    if not is_pinned:
        raise CiroError("packages", detail, hint)
    return [f"{detail}; they get it because it is pinned"]


def resources_for(
    torch: Torch | None, machine: str, own: Mapping[str, Any], earlier: Mapping[str, Any] | None
) -> dict[str, Any]:
    """Adds what the build needs to the user's `own` resources, whose requirements win.

    A build runs with every driver of its major version. `earlier` are the resources of the map that is continued.
    """
    if not torch or not torch["cuda"] or "min_compute_capability" in own:
        return dict(own)
    major = int(torch["cuda"].partition(".")[0])
    driver = {} if "min_cuda" in own else {"min_cuda": f"{major}.0", "accept_undeclared": True}
    # CUDA 13 has dropped the GPUs below 7.5.
    of_cuda = "7.5" if major >= 13 else None
    capability = _oldest_gpu_of(torch, machine) or of_cuda
    # A release that did not list the build has submitted the map, and the cluster compares the resources.
    if earlier is not None and earlier.get("min_compute_capability") in (None, of_cuda):
        capability = earlier.get("min_compute_capability")
    return {**driver, **({"min_compute_capability": capability} if capability else {}), **own}


def _oldest_gpu_of(torch: Torch, machine: str) -> str | None:
    """None for a build that is not listed. One from source, such as 2.9.0a0+git1234, may have any kernels."""
    if not (found := re.fullmatch(r"(\d+)\.(\d+)\.\d+(\+cu\d+)?", torch["version"])):
        return None
    release = int(found[1]), int(found[2])
    builds = (it for it in _BUILDS if it.machine == machine and torch["cuda"] in it.cuda)
    return next((it.oldest_gpu for it in builds if it.first <= release <= it.last), None)
