"""Tells which build of PyTorch a lock has, which workers fit that build, and which other build fits more. Pure."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from ..._errors import CiroError
from ..._packages import gpus, locks
from ..._packages.gpus import Torch
from ..._packages.locks import Lock
from ..._packages.resolver import TorchWish

_RUNTIME = re.compile(r"nvidia-cuda-runtime(-cu\d+)?")
# Builds before CUDA 12.8 have no kernels for a GPU whose compute capability is 10 or more.
_CUDA_OF_BLACKWELL, _BLACKWELL = (12, 8), (10, 0)
# Until then, PyPI's wheel had CUDA 10.2 inside.
_FIRST_WITH_RUNTIME = (1, 13)


class Gpu(NamedTuple):
    """Workers with equal GPUs and drivers. A value is empty if they do not declare it."""

    model: str
    cuda: str
    capability: str
    workers: int

    @classmethod
    def of(cls, offer: Mapping[str, Any]) -> "Gpu":
        cuda, capability = (offer.get(name) or "" for name in ("cuda_version", "compute_capability"))
        return cls(offer["gpu_model"], cuda, capability, offer["workers"])


class Build(NamedTuple):
    cuda: str
    # The first and the last release.
    first: tuple[int, int]
    last: tuple[int, int]
    # Empty for the build that PyPI has.
    variant: str


# For x86-64. The sources are those of `gpus._BUILDS`, and the dependencies of PyPI's wheels.
_BUILDS = [
    Build("13.0", (2, 11), (2, 16), ""),
    Build("12.8", (2, 8), (2, 10), ""),
    Build("12.6", (2, 7), (2, 7), ""),
    Build("12.8", (2, 7), (2, 11), "cu128"),
    Build("12.6", (2, 6), (2, 14), "cu126"),
    Build("11.8", (2, 0), (2, 7), "cu118"),
]


def torch_in(lock: Lock, platform: str) -> Torch | None:
    """None if it has none, or if only the files of that build tell which CUDA it needs."""
    versions = locks.versions_in(lock)
    if not (version := versions.get("torch")):
        return None
    if runtime := next(filter(_RUNTIME.fullmatch, versions), None):
        return {"version": version, "cuda": ".".join(versions[runtime].split(".")[:2])}
    if variant := re.search(r"\+cu(\d+)(\d)", version):
        return {"version": version, "cuda": f"{variant[1]}.{variant[2]}"}
    is_of_pypi = locks.is_of_pypi(lock["torch"])
    if is_of_pypi and platform == "x86_64" and _pair(version) < _FIRST_WITH_RUNTIME:
        return {"version": version, "cuda": "10.2"}
    return {"version": version, "cuda": ""} if is_of_pypi or "+cpu" in version else None


def is_new_enough(gpu: Gpu, torch: Torch, platform: str) -> bool:
    """This is what the job requires of its worker."""
    needed = gpus.resources_for(torch, platform, {}, None)
    pairs = [(gpu.cuda, needed.get("min_cuda")), (gpu.capability, needed.get("min_compute_capability"))]
    return all(_pair(has) >= _pair(least) for has, least in pairs if has and least)


def fits(gpu: Gpu, torch: Torch, platform: str) -> bool:
    is_old_build = bool(torch["cuda"]) and _pair(torch["cuda"]) < _CUDA_OF_BLACKWELL
    is_too_new = is_old_build and bool(gpu.capability) and _pair(gpu.capability) >= _BLACKWELL
    return is_new_enough(gpu, torch, platform) and not is_too_new


def workers_for(torch: Torch, offered: Iterable[Gpu], platform: str) -> int:
    return sum(gpu.workers for gpu in offered if fits(gpu, torch, platform))


def better_than(torch: Torch, offered: Sequence[Gpu], platform: str) -> list[TorchWish]:
    """The builds that fit more workers: those for the most come first, and then the nearest releases."""
    now = _pair(torch["version"])
    ranked = []
    for build in _BUILDS if platform == "x86_64" else []:
        major, minor = min(max(now, build.first), build.last)
        workers = workers_for({"version": f"{major}.{minor}.0", "cuda": build.cuda}, offered, platform)
        if workers > workers_for(torch, offered, platform):
            distance = abs((major - now[0]) * 100 + minor - now[1])
            ranked.append((-workers, distance, TorchWish(f"torch=={major}.{minor}.*", build.variant)))
    return [wish for *_, wish in sorted(ranked)]


def check(torch: Torch | None, offered: Sequence[Gpu], platform: str) -> None:
    """Refuses a build that no worker can run."""
    if not torch or not offered or workers_for(torch, offered, platform):
        return
    kinds = {
        f"{it.model} (compute capability {it.capability or '?'}, driver for CUDA {it.cuda or '?'})" for it in offered
    }
    detail = f"no worker can run {text_of(torch)}. They have {'; '.join(sorted(kinds)[:4])}"
    hint = "An owner can install a newer driver."
    if better := better_than(torch, offered, platform):
        of_pypi = [wish for wish in better if not wish.variant and wish != better[0]]
        hint = f"Use {', or else '.join(map(_wish_text, [better[0], *of_pypi[:1]]))}."
    raise CiroError("no_worker_fits", detail, hint)


def text_of(torch: Torch) -> str:
    return f"torch {torch['version']} for CUDA {torch['cuda']}"


def _wish_text(wish: TorchWish) -> str:
    index = f"https://download.pytorch.org/whl/{wish.variant}" if wish.variant else "PyPI"
    return f"{wish.requirement} from {index}"


def _pair(version: str) -> tuple[int, int]:
    """A worker may declare any text."""
    major, minor, *_ = [*map(int, re.findall(r"\d{1,9}", version)), 0, 0]
    return major, minor
