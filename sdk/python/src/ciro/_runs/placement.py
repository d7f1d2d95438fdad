"""Chooses a run's job type, resources and timeout from what the workers offer, and refuses a run that none could take.

Pure. The auction still decides, so this only spares the user an upload and a wait that lead nowhere. The defaults
follow the workers that are ready, and a refusal needs all that the cluster knows.
"""

import collections
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from .._errors import CiroError
from .._packages import gpus
from .._packages.gpus import Torch
from .._packages.installed import PYTHON_VERSION
from .money import Funds
from .offers import Offer, for_run, gpu_text, has_gpu_memory, has_gpu_model, memory_text, preferred
from .own_view import Needs
from .packages import torch_builds
from .packages.torch_builds import Gpu
from .screen import counted, duration_text, size_text

# It has a compiler, and the libraries that the slim one lacks.
_IMAGE = "docker.io/library/python:{}"
_TIMEOUT_SECS, _TIMEOUT_SECS_MIN = 8 * 3600, 60
# CPUs and MiB, without and with a GPU.
_USUAL = {False: (2, 4096), True: (4, 12288)}
# A shorter rest of the owners' hours is not taken for the default timeout: the run waits instead.
_WORTHWHILE_SECS = 3600
# For the upload, and for prices that change meanwhile.
_MARGIN_SECS, _MARGIN = 300, 0.95
_GPUS_NAMED_MAX = 6
_BROKEN_DRIVER = "A GPU whose driver fails is not listed, and `ciro-worker status` on its PC says why."


class Wishes(NamedTuple):
    gpus: int
    cpus: float | None
    ram_mb: int | None
    trusted: bool
    image: str | None
    type: str | None
    needs_ssh: bool = False
    # The client's limit, which the default must fit.
    cpus_limit: float | None = None
    # Set if the run needs its own view of the worker.
    view: Needs | None = None
    # The project's version of Python.
    python: str = PYTHON_VERSION
    # Whether a worker may install the packages, and that Python too.
    may_install: bool = False
    gpu_memory_mb: int | None = None
    gpu_model: str | None = None
    # The name or the id that the user has given.
    worker: str | None = None
    idle_timeout_secs: int | None = None
    # The commands that share the run. `cpus` and `ram_mb` are for all of them.
    commands: int = 1

    def type_of_python(self) -> str:
        return "python" + self.python.replace(".", "_")


class Placement(NamedTuple):
    """The offers have one type and one architecture."""

    offers: list[Offer]
    image: str | None
    resources: dict[str, Any]
    # Why it has less than the usual CPUs or memory. Empty if it has not.
    reduced: str

    def type(self) -> str:
        return str(self.offers[0]["type"])

    def architecture(self) -> str:
        return str(self.offers[0]["architecture"] or "x86_64")

    def workers(self) -> int:
        return sum(it["workers"] for it in self.offers)

    def can_install(self) -> bool:
        return all(map(_can_install, preferred(self.offers)))

    def hourly_price(self, offer: Offer) -> float:
        prices, wanted = offer["hourly_prices"], self.resources
        rent = int(prices["per_cpu"]) * wanted["cpus"] + int(prices["per_gpu"]) * wanted.get("gpus", 0)
        return float(rent + int(prices["per_memory_gb"]) * wanted["ram_mb"] / 1024)

    def seconds_for(self, offer: Offer, amount: int) -> float:
        """The longest timeout for which this worker's bid is at most `amount`."""
        rest, hourly = amount - int(offer["fixed_price"] or 0), self.hourly_price(offer)
        return 0 if rest < 0 else rest / hourly * 3600 if hourly else math.inf

    def bid(self, offer: Offer, seconds: int) -> int:
        return math.ceil(int(offer["fixed_price"] or 0) + self.hourly_price(offer) * seconds / 3600)


def place(job_types: Sequence[Mapping[str, Any]], wishes: Wishes) -> Placement:
    image = full_image_name(wishes.image or _IMAGE.format(wishes.python))
    offers = _with_python(for_run(job_types, wishes.gpus), wishes, image)
    hint = "A run saves its files, so an owner must set `checkpoints = true` in the job type of their worker."
    offers = _keep(offers, lambda it: it["runs"], "no worker for it takes runs", hint)
    hint = "A run pays for its time, so an owner must set price.per_cpu_hour or price.per_gpu_hour, or no price at all."
    offers = _keep(offers, lambda it: it["metered"], "no worker has hourly prices", hint)
    left = _with_access(_Candidates(offers), wishes)
    left = _with_chosen_gpu(left, wishes)
    offers = _large_enough(left, wishes).offers
    offers = _of_one_kind(offers, wishes)
    resources, reduced = _resources(preferred(offers), wishes)
    offers = [it for it in offers if it["cpus"] >= resources["cpus"] and it["ram_mb"] >= resources["ram_mb"]]
    return Placement(offers, image if offers[0]["images"] else None, resources, reduced)


def _keep(offers: list[Offer], fits: Callable[[Offer], object], detail: str, hint: str) -> list[Offer]:
    if kept := [offer for offer in offers if fits(offer)]:
        return kept
    raise CiroError("no_worker_fits", detail, hint)


class _Candidates(NamedTuple):
    """The offers that meet the user's wishes so far. A refusal names each earlier wish that has removed one."""

    offers: list[Offer]
    # Each completes "no worker that", as "is trusted" does.
    traits: tuple[str, ...] = ()

    def that(self, trait: str, fits: Callable[[Offer], object], hint: str) -> "_Candidates":
        subject = f"that {' and '.join(self.traits)}" if self.traits else "for it"
        kept = _keep(self.offers, fits, f"no worker {subject} {trait}", hint)
        return self if len(kept) == len(self.offers) else _Candidates(kept, (*self.traits, trait))


def _with_access(left: _Candidates, wishes: Wishes) -> _Candidates:
    if wishes.trusted:
        hint = "Leave out --trusted, or ask the operator to run `ciro-coordinator worker trust`."
        left = left.that("is trusted", lambda it: it["trusted"], hint)
    if wishes.needs_ssh:
        hint = (
            "That is their owners' choice: "
            "they allow it with `ssh = true` in the job type of their worker's configuration."
        )
        left = left.that("allows SSH", lambda it: it["ssh"], hint)
    if wishes.view and wishes.view.directories:
        hint = "An owner offers a directory by the key `worker.offer_dirs`, and --data PATH uploads one."
        left = left.that(f"offers {' and '.join(wishes.view.directories)}", wishes.view.are_met_by, hint)
    elif wishes.view:
        left = left.that("has a sandbox", wishes.view.are_met_by, "")
    return left


def _with_python(offers: list[Offer], wishes: Wishes, image: str) -> list[Offer]:
    _keep(offers, bool, "no worker is connected", "An owner adds one with `ciro-worker join`.")
    types = ", ".join(sorted({it["type"] for it in offers if it["images"] or it["type"].startswith("python3_")}))
    images = ", ".join(sorted({pattern for it in offers for pattern in it["images"]}))
    have = f"The workers' types for runs are: {types or 'none'}. The images that they allow are: {images or 'none'}."
    if wishes.type:
        offers = _keep(offers, lambda it: it["type"] == wishes.type, f"no worker has the type {wishes.type}", have)
    if wishes.image:
        return _keep(offers, lambda it: _allows(it["images"], image), f"no worker allows the image {image}", have)

    def has_python(offer: Offer) -> bool:
        can_get_it = wishes.may_install and _can_install(offer) and offer["type"].startswith("python3_")
        return can_get_it or offer["type"] == wishes.type_of_python() or _allows(offer["images"], image)

    hint = f"{have} Use a version of Python that they have, or --image."
    return _keep(offers, has_python, f"no worker has Python {wishes.python}, or allows the image {image}", hint)


def _can_install(offer: Offer) -> bool:
    """That needs a network, and the cache that comes with an own view."""
    return bool(offer.get("own_view")) and offer["network"] is not False


def _with_chosen_gpu(left: _Candidates, wishes: Wishes) -> _Candidates:
    by_size = sorted((it for it in left.offers if it["gpus"]), key=lambda it: -it["gpu_memory_mb"])
    have = "; ".join(list(dict.fromkeys(map(gpu_text, by_size)))[:_GPUS_NAMED_MAX])
    hint = f"Their GPUs are: {have or 'none'}. `ciro ps --workers` lists all."
    if not left.traits:
        hint += f" {_BROKEN_DRIVER}"
    if model := wishes.gpu_model:
        left = left.that(f"has a GPU of the model {model}", lambda it: it["gpus"] and has_gpu_model(it, model), hint)
    if memory_mb := wishes.gpu_memory_mb:
        trait = f"has a GPU with {memory_text(memory_mb)}"
        left = left.that(trait, lambda it: it["gpus"] and has_gpu_memory(it, memory_mb), hint)
    if wishes.idle_timeout_secs:
        hint = "Leave out --idle-timeout, or ask an owner to upgrade ciro-worker."
        left = left.that("measures its GPUs", lambda it: it.get("measures"), hint)
    return left


def _large_enough(left: _Candidates, wishes: Wishes) -> _Candidates:
    def fits(offer: Offer) -> bool:
        return bool(offer["gpus"] >= wishes.gpus and offer["cpus"] >= cpus and offer["ram_mb"] >= ram_mb)

    cpus, ram_mb = wishes.cpus or 0, wishes.ram_mb or 0
    sizes = sorted({(it["gpus"], it["cpus"], it["ram_mb"]) for it in left.offers}, reverse=True)[:3]
    have = "; ".join(resources_text(cpus, ram_mb, gpus) for gpus, cpus, ram_mb in sizes)
    has_reserve = any(it.get("keeps_reserve") for it in left.offers)
    reserve = " That is without what they keep for runs with a GPU (capabilities.gpu_reserve)." * has_reserve
    return left.that(f"has {resources_text(cpus, ram_mb, wishes.gpus)}", fits, f"The largest have {have}.{reserve}")


def _of_one_kind(offers: list[Offer], wishes: Wishes) -> list[Offer]:
    """Among the ready ones, prefers the project's Python, then no container, then a network, then the most workers."""

    def rank(offer: Offer) -> tuple[bool, bool, bool, int]:
        has_python = offer["type"] == wishes.type_of_python()
        return has_python, not offer["images"], bool(offer["network"]), workers[offer["type"], offer["architecture"]]

    workers = collections.Counter[tuple[str, str | None]]()
    for offer in preferred(offers):
        workers[offer["type"], offer["architecture"]] += offer["workers"]
    best = max(preferred(offers), key=rank)
    return [it for it in offers if (it["type"], it["architecture"]) == (best["type"], best["architecture"])]


def _resources(offers: list[Offer], wishes: Wishes) -> tuple[dict[str, Any], str]:
    usual_cpus, usual_ram_mb = (amount * wishes.commands for amount in _USUAL[wishes.gpus > 0])
    cpus = wishes.cpus or min(usual_cpus, wishes.cpus_limit or usual_cpus)
    ram_mb = wishes.ram_mb or usual_ram_mb
    resources = _for_most_workers(offers, cpus, ram_mb)
    reduced = "" if resources == {"cpus": cpus, "ram_mb": ram_mb} else "to fit the workers"
    if not wishes.gpus:
        return resources, reduced
    if wishes.commands == 1 and (smaller := _to_start_at_once(offers, wishes, resources)):
        resources, reduced = smaller, "to start at once"
    model = {"gpu_model": wishes.gpu_model} if wishes.gpu_model else {}
    return {**resources, "gpus": wishes.gpus, **model}, reduced


def _to_start_at_once(offers: list[Offer], wishes: Wishes, usual: dict[str, Any]) -> dict[str, Any] | None:
    """Smaller defaults with which a run fits beside a free GPU. None if it fits as it is, or would get too little."""
    sizes = []
    for offer in (it for it in offers if it.get("free") and it["free"]["gpus"] >= wishes.gpus):
        free, each = offer["free"], offer["gpu_reserve"]
        # The other free GPUs keep their reserves.
        left = {key: free[key] - each[key] * (free["gpus"] - wishes.gpus) for key in each}
        cpus, ram_mb = min(usual["cpus"], left["millicpus"] / 1000), min(usual["ram_mb"], left["ram_mb"])
        least_cpus = wishes.cpus or min(usual["cpus"], each["millicpus"] * wishes.gpus / 1000) or usual["cpus"]
        least_ram_mb = wishes.ram_mb or min(usual["ram_mb"], each["ram_mb"] * wishes.gpus) or usual["ram_mb"]
        if cpus >= least_cpus and ram_mb >= least_ram_mb:
            sizes.append({"cpus": cpus, "ram_mb": ram_mb})
    best = max(sizes, key=lambda it: it["cpus"] / usual["cpus"] + it["ram_mb"] / usual["ram_mb"], default=usual)
    return None if best == usual else best


def _for_most_workers(offers: list[Offer], cpus: float, ram_mb: int) -> dict[str, Any]:
    """What the median worker has of that. Those with less than half of what the largest would give do not count."""
    sizes = [(min(it["cpus"], cpus), min(it["ram_mb"], ram_mb)) for it in offers for _ in range(it["workers"])]
    sizes.sort(key=lambda size: size[0] / cpus + size[1] / ram_mb)
    most_cpus, most_ram_mb = sizes[-1]
    usable = [size for size in sizes if 2 * size[0] >= most_cpus and 2 * size[1] >= most_ram_mb]
    median = usable[(len(usable) - 1) // 2]
    return {"cpus": median[0], "ram_mb": median[1]}


def resources_text(cpus: float, ram_mb: int, gpus: int) -> str:
    parts = [(gpus, counted(gpus, "GPU")), (cpus, counted(cpus, "CPU")), (ram_mb, f"{ram_mb / 1024:.3g} GiB")]
    return ", ".join(text for amount, text in parts if amount)


def with_torch(placement: Placement, torch: Torch) -> Placement:
    """Keeps the workers that can run this build. To exclude GPUs that are too new, the job must name a model."""
    platform = placement.architecture()
    offers = [it for it in placement.offers if torch_builds.fits(Gpu.of(it), torch, platform)]
    allowed = [it for it in placement.offers if torch_builds.is_new_enough(Gpu.of(it), torch, platform)]
    resources = gpus.resources_for(torch, platform, placement.resources, None)
    if allowed != offers:
        models = collections.Counter(it["gpu_model"] for it in preferred(offers) for _ in range(it["workers"]))
        resources["gpu_model"] = models.most_common(1)[0][0]
        offers = [it for it in offers if it["gpu_model"] == resources["gpu_model"]]
    return placement._replace(offers=offers, resources=resources)


def with_cache_for(placement: Placement, size: int) -> Placement | None:
    offers = [it for it in placement.offers if it["cache_bytes"] is None or it["cache_bytes"] >= size]
    return placement._replace(offers=offers) if offers else None


def with_disk_for(placement: Placement, size: int, start_bytes: int) -> Placement | None:
    def fits(offer: Offer) -> bool:
        disk, checkpoint = offer.get("disk_bytes"), offer.get("checkpoint_bytes")
        return (disk is None or disk >= size) and (checkpoint is None or checkpoint >= start_bytes)

    offers = [it for it in placement.offers if fits(it)]
    return placement._replace(offers=offers) if offers else None


def cache_text(placement: Placement) -> str:
    return size_text(max(it["cache_bytes"] for it in placement.offers))


class Timeout(NamedTuple):
    seconds: int
    # What has made it shorter than the default.
    limited_by: str = ""


def timeout(placement: Placement, wanted: int | None, funds: Funds) -> Timeout:
    """A bid covers the whole timeout, so the default is what half of the workers can take."""
    offers = placement.offers
    longest = [it["max_run_secs"] or math.inf for it in offers]
    if wanted and wanted > max(longest):
        hint = (
            f"The workers' limits and hours allow --timeout {duration_text(max(longest))}. "
            "Continue such a run with --from, or ask an owner to raise limits.max_run_secs."
        )
        raise CiroError("no_worker_fits", f"no worker takes a run of {duration_text(wanted)}", hint)
    _check_money(placement, wanted or _TIMEOUT_SECS_MIN, funds)
    if wanted:
        return Timeout(wanted)
    placement = placement._replace(offers=preferred(offers))
    longest = [it["max_run_secs"] or math.inf for it in placement.offers]
    limits = [Timeout(_TIMEOUT_SECS), _limit(_median(longest), "the workers' limits")]
    limits.append(_limit(_by_hours(placement.offers), "the owners' hours"))
    if funds.max_price is not None:
        limits.append(_limit(_bought(placement, funds.max_price), funds.max_price_text()))
    if funds.available is not None:
        # Other jobs release most of what they have reserved, so the run rather waits than gets less time.
        limits.append(_limit(_bought(placement, funds.available + funds.reserved), "your balance"))
    return min(limits)


def _limit(seconds: float, why: str) -> Timeout:
    return Timeout(max(int(min(seconds, _TIMEOUT_SECS) // 60 * 60), _TIMEOUT_SECS_MIN), why)


def _median(values: list[float]) -> float:
    return sorted(values)[len(values) // 2]


def _by_hours(offers: list[Offer]) -> float:
    left = max(math.inf if it["secs_left"] is None else it["secs_left"] - _MARGIN_SECS for it in offers)
    return left if left >= _WORTHWHILE_SECS else max(it["max_run_secs"] for it in offers) - _MARGIN_SECS


def _bought(placement: Placement, amount: int) -> float:
    seconds = [placement.seconds_for(offer, amount) for offer in placement.offers]
    return _median([it for it in seconds if it >= _TIMEOUT_SECS_MIN] or seconds) * _MARGIN


def _check_money(placement: Placement, seconds: int, funds: Funds) -> None:
    least = min(placement.bid(offer, seconds) for offer in placement.offers)
    asks = f"the cheapest worker asks {funds.text(least)} for a timeout of {duration_text(seconds)}"
    shorter = "" if seconds == _TIMEOUT_SECS_MIN else " Without --timeout, the run gets the time that this pays for."
    if funds.max_price is not None and least > funds.max_price:
        raise CiroError(
            "price_too_low", f"{asks}, which is above {funds.max_price_text()}", f"Raise --max-price.{shorter}"
        )
    if funds.available is not None and least > (owned := funds.available + funds.reserved):
        raise CiroError("balance_low", f"{asks}, and your balance has {funds.text(owned)}", f"Ask for credit.{shorter}")


def full_image_name(name: str) -> str:
    """As in `src/domain/jobs/container.rs`. The node refuses a name that is not valid."""
    first, slash, rest = name.partition("/")
    has_registry = slash and ("." in first or ":" in first or first == "localhost")
    registry, path = (first, rest) if has_registry else ("docker.io", name)
    return f"{registry}/{'library/' * (registry == 'docker.io' and '/' not in path)}{path}"


def _allows(patterns: Sequence[str], image: str) -> bool:
    tagged, at, digest = image.partition("@")
    directory, _, last = tagged.rpartition("/")
    repository, tag = f"{directory}/{last.partition(':')[0]}", last.partition(":")[2] or "latest"
    full = f"{repository}@{digest}" if at else f"{repository}:{tag}"
    return any(it in (repository, full) or (it.endswith("/") and full.startswith(it)) for it in patterns)
