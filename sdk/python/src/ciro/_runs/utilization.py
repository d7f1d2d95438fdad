"""Says what a run uses of its GPUs, CPUs and memory, and what it has used in all."""

import re
from collections.abc import Mapping

from .._errors import CiroError
from .._transport import Transport
from . import offers
from .offers import memory_text
from .run import Run
from .screen import counted, duration_text

_IDLE_SECS = 600
# A shorter run may have used its GPU between two readings.
_JUDGED_SECS_MIN = 5
# As PyTorch, JAX, TensorFlow, CuPy and CUDA's own libraries say it.
_LACKS_GPU_MEMORY = re.compile(
    r"CUDA (error: )?out of memory|CUDA_ERROR_OUT_OF_MEMORY|cudaErrorMemoryAllocation|CUBLAS_STATUS_ALLOC_FAILED"
    r"|RESOURCE_EXHAUSTED: Out of memory|OOM when allocating.*GPU|cupy\.cuda\.memory\.OutOfMemoryError"
)
# GPUs that are sold with the same size differ by less.
_LARGER = 1.1
# A run with at most this load can share its GPU, and its memory with a margin.
_LIGHT_PERCENT, _SHARED_MEMORY, _SHARERS_MAX = 40, 0.8, 4


def cells(run: Run) -> list[str]:
    """For a table: the GPUs, the CPUs and the memory."""
    if not (used := run.job.get("utilization")):
        return ["-"] * 3
    load = None if used["gpu_percent"] is None else f"{used['gpu_percent']}%"
    gpu_memory = None if used["gpu_memory_mb"] is None else memory_text(used["gpu_memory_mb"])
    gpu = ", ".join(filter(None, [load, gpu_memory])) or "-"
    return [gpu, f"{used['cpus']:.1f}", memory_text(used["memory_mb"])]


def on_idle_gpus(run: Run) -> str:
    """Empty unless they have been idle for long."""
    seconds = (run.job.get("utilization") or {}).get("gpu_idle_secs", 0)
    if seconds < _IDLE_SECS:
        return ""
    subject = f"the GPU of {run.name} has" if _gpus_of(run) == 1 else f"the GPUs of {run.name} have"
    return f"{subject} been idle for {duration_text(seconds)}: `ciro cancel {run.name}` stops it, and keeps its files"


def on_whole_run(run: Run, used: Mapping[str, float]) -> list[str]:
    """The means and the peaks, if the worker has added them to the files of the last attempt."""
    if not run.has_ended or used.get("attempt") != run.attempt or not {"mean_cpus", "peak_memory_mb"} <= used.keys():
        return []
    reserved = run.job["resources"]
    parts = [
        f"{used['mean_cpus']:.1f} of {counted(reserved['cpus'], 'CPU')} (peak {used.get('peak_cpus', 0):.1f})",
        f"memory up to {memory_text(used['peak_memory_mb'])} of {memory_text(reserved['ram_mb'])}",
    ]
    if "peak_gpu_memory_mb" in used:
        parts.insert(0, f"GPU memory up to {memory_text(used['peak_gpu_memory_mb'])}")
    if "mean_gpu_percent" in used:
        parts.insert(0, f"GPU {used['mean_gpu_percent']:.0f}% busy (peak {used.get('peak_gpu_percent', 0):.0f}%)")
    told = [f"mean use: {', '.join(parts)}"]
    if used.get("has_touched_gpu") == 0 and used.get("measured_secs", 0) >= _JUDGED_SECS_MIN:
        told.append(
            f"warning: it has held {counted(_gpus_of(run), 'GPU')}, and never used any. "
            "Move the model and the data to the GPU, or run it with --gpus 0"
        )
    return told


async def on_sharing(transport: Transport, run: Run, used: Mapping[str, float]) -> str:
    """Empty unless the run has completed, and several of its kind would fit on its GPU."""
    load, memory_mb = used.get("mean_gpu_percent", 100), used.get("peak_gpu_memory_mb", 0)
    is_judged = (
        run.state == "completed" and used.get("has_touched_gpu") and used.get("measured_secs", 0) >= _JUDGED_SECS_MIN
    )
    if not is_judged or load > _LIGHT_PERCENT or _gpus_of(run) != 1 or len(run.parts()) > 1:
        return ""
    offer = await offers.of_worker_of(transport, run.job)
    count = min(_SHARERS_MAX, int(offer["gpu_memory_mb"] * _SHARED_MEMORY / max(memory_mb, 1))) if offer else 0
    return f"it has used little of its GPU: in a sweep, --per-gpu {count} lets {count} commands share one" * (count > 1)


def _gpus_of(run: Run) -> int:
    return int((run.job.get("resources") or {}).get("gpus", 0))


async def on_lack_of_gpu_memory(transport: Transport, run: Run, end_of_output: str) -> str:
    """Empty unless the run has failed for that reason."""
    if not _LACKS_GPU_MEMORY.search(end_of_output) or not (own := await offers.of_worker_of(transport, run.job)):
        return ""
    cause = f"it has run out of GPU memory ({offers.gpu_text(own)})"
    try:
        known = offers.for_run((await offers.read(transport))["job_types"], 1)
    except CiroError:
        return cause
    fitting = [it for it in known if it["type"] == run.job["type"] and it["runs"] and it["gpus"] >= _gpus_of(run)]
    larger = [it for it in fitting if it["gpu_memory_mb"] > own["gpu_memory_mb"] * _LARGER]
    if not larger:
        return f"{cause}, and the cluster has no larger GPU for it. A smaller batch needs less."
    nearest = min(larger, key=lambda it: int(it["gpu_memory_mb"]))
    return f"{cause}. {offers.gpu_memory_option(nearest)} gives it a larger GPU, such as {offers.gpu_text(nearest)}."
