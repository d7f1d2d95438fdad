"""The options of a function, and the rules for grouping its calls and sharing a budget among their jobs."""

import datetime
import math
import os
from collections.abc import Mapping, Sequence
from fractions import Fraction
from pathlib import Path
from typing import Literal, TypedDict

from .._submission import CommonOptions, JobId, WorkerRequirements
from .results import written

# A map makes about so many jobs, unless one would get more than so many calls.
_JOBS = 64
_CALLS_MAX = 5000
# With fewer jobs, the samples of a check would cost too much of its budget.
_CHECKED_JOBS = 2000
# When every result is checked: a check for the job, and two for each of the strangers that may cheat on it.
_CHECKS_MAX = 5
# With a judge, more strangers may get the job.
_JUDGED_MAX = 21

_RESOURCES = ("cpus", "ram_mb", "gpus", "gpu_model", "min_cuda", "min_compute_capability", "accept_undeclared")
# The names that other tools have for our options.
_INSTEAD = {
    **dict.fromkeys(["gpu", "gpus", "num_gpus"], 'resources={"gpus": 1}'),
    **dict.fromkeys(["cpu", "cpus", "num_cpus"], 'resources={"cpus": 1}'),
    "memory": 'resources={"ram_mb": 4096}',
    "timeout": "timeout_secs",
    **dict.fromkeys(["initializer", "initargs"], "Client.pool, or a function with @functools.cache in each call"),
    "retries": 'retry={"max_attempts": 3}',
}


class OwnOptions(TypedDict, total=False):
    packages: Sequence[str | os.PathLike[str]]
    platform: Literal["x86_64", "aarch64"]
    type: str
    key: str
    keep_warm: int | str | datetime.timedelta | None
    trusted: bool
    pickle_results: bool
    max_result_bytes: int
    prints: bool
    writes: Sequence[str | os.PathLike[str]]


class FunctionOptions(OwnOptions, CommonOptions, total=False):
    """The options of a job, and those that only [functions](functions.md#options) have."""

    # A file with packages, or else what a job requires of its worker.
    requirements: str | os.PathLike[str] | WorkerRequirements


def check(options: FunctionOptions) -> None:
    if unknown := options.keys() - (FunctionOptions.__annotations__.keys() - {"args", "outputs", "workdir"}):
        instead = _INSTEAD.get(min(unknown))
        raise TypeError(f"a function has no option {min(unknown)}" + (f": use {instead}" if instead else ""))
    if unknown := (options.get("resources") or {}).keys() - set(_RESOURCES):
        raise TypeError(f"resources has no key {min(unknown)}, only {', '.join(_RESOURCES)}")
    if isinstance(options.get("packages"), str):
        raise TypeError('packages is a list, such as ["numpy"]')
    filled = {it.partition("/")[0] for it in written.names_of(options.get("writes", []))}
    for name in options.get("shared") or ():
        if (top := name.partition("/")[0]) in filled:
            raise ValueError(f"{top} is shared, so it is read-only: write to another directory, or send it in files=")
        if top not in options["shared"]:
            raise ValueError(f"a name in shared= has no slash: for {name}, pass shared={{{top!r}: Path({top!r})}}")
    if isinstance(options.get("keep_warm"), bool):
        raise TypeError("keep_warm is the time for which the process is kept, such as 60 or '5m'; 0 keeps none")
    if options.get("keep_warm") and not may_share_process(options):
        raise ValueError("keep_warm cannot be combined with check, redundancy, checkpoints, or the outputs of jobs")
    if filled and saves(options):
        raise ValueError("a checkpoint would lack the directories of writes=: write these files to outputs instead")
    if options.get("pickle_results") and not options.get("trusted"):
        raise ValueError("pickle_results needs trusted=True: a pickle can run any code on this machine")


def packages_of(options: FunctionOptions) -> list[str | os.PathLike[str]]:
    file = options.get("requirements")
    return [*options.get("packages", []), *([Path(file)] if isinstance(file, str | os.PathLike) else [])]


def is_compared(options: FunctionOptions) -> bool:
    return is_checked(options) or (options.get("redundancy") or 1) > 1


def saves(options: FunctionOptions) -> bool:
    return any(map(options.get, ["save_every", "save_every_secs", "resume_from"]))


def may_share_process(options: FunctionOptions) -> bool:
    has_parents = any(isinstance(it, JobId | list | tuple) for it in (options.get("files") or {}).values())
    return not (is_compared(options) or saves(options) or has_parents)


def has_one_log(options: FunctionOptions) -> bool:
    return bool(options.get("keep_warm") or options.get("keep_warm_secs"))


def is_checked(options: FunctionOptions) -> bool:
    return options.get("check") not in (None, False)


def group_size(calls: int, batch: int | None, options: FunctionOptions) -> int:
    if batch is not None and batch < 1:
        raise ValueError("batch must be at least 1")
    size = batch or min(math.ceil(calls / _JOBS), _CALLS_MAX)
    if min(size, calls) > 1 and saves(options):
        raise ValueError("calls with checkpoints cannot share a job: pass batch=1")
    return max(1, min(size, calls // _CHECKED_JOBS) if is_checked(options) else size)


def needs_gpu(options: FunctionOptions) -> bool:
    resources, needs = options.get("resources") or {}, options.get("requirements")
    has_memory = isinstance(needs, dict) and bool(needs.get("min_gpu_memory_gb"))
    return has_memory or any(map(resources.get, ["gpus", "gpu_model", "min_cuda", "min_compute_capability"]))


def price_within(budget: int, jobs: int, options: FunctionOptions) -> int:
    """The highest price for each attempt with which all attempts and checks stay within the budget."""
    attempts = Fraction(options.get("redundancy") or 1)
    if is_checked(options):
        given = options["check"] if isinstance(options["check"], Mapping) else {}
        share = Fraction(math.ceil(Fraction(str(given.get("budget", 0.15))) * 1000), 1000)
        checks_all = share >= 1 or Fraction(str(given.get("max_wrong", 1))) < Fraction(1, 1000)
        most = _JUDGED_MAX if given.keys() & {"type", "args"} else _CHECKS_MAX
        attempts += most if checks_all else share
    return budget // (attempts * jobs)
