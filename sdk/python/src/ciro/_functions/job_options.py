"""Turns the options of a function into those of its jobs, and into what their runner is told."""

import functools
import json
import logging
import os
import platform
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

from .._packages import installed
from .._submission import JobOptions
from . import bundle
from .capture.script import texts_of
from .on_worker._ciro.settings import Context, Settings
from .options import FunctionOptions, OwnOptions, is_compared, packages_of, saves
from .results import written

IMAGE = f"docker.io/library/python:{installed.PYTHON_VERSION}-slim"
# The job type of workers that run functions without a container.
COMMAND = "python" + installed.PYTHON_VERSION.replace(".", "_")
_TIMEOUT_SECS = 3600
# The part of a job's timeout that is left for its start and its result, and the least and the most seconds of that.
_MARGIN = 0.02
_MARGIN_SECS = (1, 30)


def platform_of(options: FunctionOptions, kind: str) -> str:
    is_local = kind == COMMAND and platform.system() == "Linux"
    return options.get("platform", platform.machine() if is_local else "x86_64")


def job_options_of(name: str, options: FunctionOptions, kind: str) -> JobOptions:
    job: dict[str, Any] = {name: value for name, value in options.items() if name not in OwnOptions.__annotations__}
    env, secrets = job.pop("env", None) or {}, job.get("secrets") or {}
    if not isinstance(job.get("requirements"), Mapping):
        job.pop("requirements", None)
    if options.get("trusted"):
        needs = job.get("requirements") or {}
        job["requirements"] = {**needs, "workers": {**needs.get("workers", {}), "trusted": True}}
    if kind != COMMAND:
        args = [f"/work/{bundle.NAME}/ciro_runner.py", "/work", "/work/outputs"]
        # The order of a set must be the same on every worker, or a check would reject honest results.
        job = {"image": IMAGE, "entrypoint": "python3", **job, "args": args, "outputs": True}
        job["env"] = {"PYTHONHASHSEED": "0", **env}
    elif secrets:
        # A command takes only the names that its worker lists.
        job["secrets"] = {"FUNCTION_SECRETS": json.dumps(dict(secrets))}
    return cast(JobOptions, {"name": name, **job})


def settings_of(options: FunctionOptions, kind: str, is_executor: bool) -> Settings:
    machine = f"on {platform_of(options, kind)}" if packages_of(options) else ""
    return {
        "needs": f"Python {installed.PYTHON_VERSION} {machine}",
        "env": {name: str(value) for name, value in (options.get("env") or {}).items()},
        "secrets": sorted(options.get("secrets") or {}),
        "pickles": bool(options.get("pickle_results")),
        "writes": written.names_of(options.get("writes", [])),
        "keeps_scalars": is_executor,
        "has_image": kind != COMMAND,
        "saves": saves(options),
        "seconds": None if is_compared(options) else _seconds_for_calls(options.get("timeout_secs") or _TIMEOUT_SECS),
    }


def with_timeout(settings: Settings, timeout_secs: int) -> Settings:
    return settings if settings["seconds"] is None else {**settings, "seconds": _seconds_for_calls(timeout_secs)}


def _seconds_for_calls(timeout: float) -> float:
    least, most = _MARGIN_SECS
    return float(timeout - min(max(timeout * _MARGIN, least), most, timeout / 4))


def names_by_path(options: FunctionOptions) -> dict[str, str]:
    sent = {**(options.get("shared") or {}), **(options.get("files") or {})}
    paths = [*sent.items(), *((it, Path(it)) for it in written.names_of(options.get("writes", [])))]
    return {Path(os.path.abspath(it)).as_posix(): name for name, it in paths if isinstance(it, os.PathLike)}


def context_now() -> Context:
    """What the runner needs to know about this process."""
    context: Context = {}
    if levels := _log_levels():
        context["log_levels"] = levels
    if variables := [name for name in _names_in("\n".join(texts_of(sys.modules["__main__"]))) if name in os.environ]:
        context["variables"] = variables
    return context


def _log_levels() -> dict[str, int]:
    """All that were set. Empty if the user's own loggers show no more than by default."""
    loggers = [
        logging.root,
        *(it for it in list(logging.root.manager.loggerDict.values()) if type(it) is logging.Logger),
    ]
    verbose = (it for it in loggers if 0 < it.level < logging.WARNING and it.hasHandlers())
    if logging.root.level and all(_is_of_library(it.name) for it in verbose):
        return {}
    return dict(sorted((it.name, it.level) for it in loggers if it.level or it is logging.root))


def _is_of_library(logger: str) -> bool:
    module = sys.modules.get(logger.partition(".")[0])
    return module is not None and installed.is_installed_path(Path(vars(module).get("__file__") or ""))


@functools.lru_cache(1)
def _names_in(script: str) -> list[str]:
    """The variables that the text sets, as in `environ["NAME"] = …` and `environ.setdefault("NAME", …)`."""
    return sorted(set(re.findall(r"""environ(?:\[|\.setdefault\(|\.update\(\{?)\s*["']?([A-Za-z_]\w*)""", script)))
