"""Reads what the workers offer to a run, also those that are offline, paused, or used by their owners."""

import contextlib
import math
import re
from collections.abc import Mapping, Sequence
from typing import Any

from .._errors import ApiError, CiroError
from .._transport import Transport
from .on_worker._ciro_run.names import some
from .shares import shares_of

# An item of `offers` in `GET /job-types`, with the `type` and `network` of its job type.
Offer = dict[str, Any]
# The answer of `GET /job-types`. Its `job_types` include the offline ones.
Cluster = dict[str, Any]

# A GPU that is sold with 24 GB has at least 24 * 10**9 bytes, as in `src/domain/jobs/resources.rs`.
_SOLD_RATIO = 10**9 / 2**30


async def read(transport: Transport, worker: str | None = None) -> Cluster:
    """With a worker's name or id, it has only the offers of that one, and its `worker_ids`."""
    path, query = ("/job-types/of-worker", {"name": worker}) if worker else ("/job-types", {})
    cluster: Cluster = await transport.call("GET", path, dict(query))
    cluster["job_types"] += cluster.get("offline_job_types", [])
    return cluster


async def of_chosen_worker(transport: Transport, name: str) -> Cluster:
    """For `--worker`. In an open cluster anybody can take a name, so it must be unique there."""
    try:
        cluster = await read(transport, name)
    except ApiError as error:
        if error.status != 404:
            raise
        raise CiroError("usage", "--worker needs a newer cluster", "Ask the operator to upgrade it.") from None
    ids = cluster["worker_ids"]
    if not ids:
        names = [it["name"] or it["id"][-8:] for it in (await shares_of(transport))["workers"]]
        known = f"The workers are {some(sorted(names))}, and `ciro ps --workers` describes them." * bool(names)
        raise CiroError("no_worker_fits", f"the cluster knows no worker with the name {name}", known)
    if len(ids) > 1 and not cluster["closed"]:
        hint = f"Name one of them by the end of its id: {some([it[-8:] for it in ids])}."
        raise CiroError("usage", f"{len(ids)} workers have the name {name}", hint)
    return cluster


def for_run(job_types: Sequence[Mapping[str, Any]], gpus: int) -> list[Offer]:
    """Each offer has what a run with this many GPUs can ever get, and is `ready` only if it can get those GPUs now."""
    offers = [{**offer, "type": it["type"], "network": it.get("network")} for it in job_types for offer in it["offers"]]
    for offer in offers:
        offer["ready"] = offer["ready"] and offer["gpus"] >= gpus
        offer["gpus"] += offer.get("owners_gpus", 0)
        if not gpus and (size := offer.get("without_gpu")):
            offer["keeps_reserve"] = (size["millicpus"], size["ram_mb"]) != (offer["cpus"] * 1000, offer["ram_mb"])
            offer["cpus"] = size["millicpus"] / 1000
            offer["ram_mb"] = size["ram_mb"]
    return offers


def preferred(offers: list[Offer]) -> list[Offer]:
    """The offers by which the defaults are chosen."""
    return [it for it in offers if it["ready"]] or offers


def has_gpu_memory(offer: Offer, wanted_mb: int) -> bool:
    return bool(offer["gpu_memory_mb"] >= math.ceil(wanted_mb * _SOLD_RATIO))


def has_gpu_model(offer: Offer, wanted: str) -> bool:
    """Each word must be one of the model's, so that A10 does not match an A100."""
    return set(_words(wanted)) <= set(_words(offer["gpu_model"]))


def _words(text: str) -> list[str]:
    return re.findall(r"[^\W_]+", text.lower())


def gpu_text(offer: Mapping[str, Any]) -> str:
    """Such as `NVIDIA L4 with 22.5 GiB`."""
    memory = f" with {memory_text(offer['gpu_memory_mb'])}" * bool(offer["gpu_memory_mb"])
    return f"{offer['gpu_model']}{memory}"


def memory_text(mebibytes: float) -> str:
    return f"{float(f'{mebibytes / 1024:.3g}'):g} GiB" if mebibytes >= 1000 else f"{mebibytes:.0f} MiB"


def gpu_memory_option(offer: Offer) -> str:
    """The option that chooses this GPU, or a larger one."""
    gibibytes = offer["gpu_memory_mb"] / 1024
    return f"--gpu-memory {min(math.ceil(gibibytes), math.floor(gibibytes / _SOLD_RATIO))}g"


async def of_worker_of(transport: Transport, job: Mapping[str, Any]) -> Offer | None:
    """The offer of the worker of a job with GPUs. None if the job has none, or the cluster does not tell it."""
    if not job["worker_id"] or not (job.get("resources") or {}).get("gpus"):
        return None
    with contextlib.suppress(CiroError):
        found = for_run((await read(transport, job["worker_id"]))["job_types"], 1)
        return next((it for it in found if it["gpu_model"]), None)
    return None
