"""Prepares the runner's process for the function: its variables, its paths, and its directory of outputs."""

from __future__ import annotations

import contextlib
import os
import site
import sys

from . import loading
from .journal import BYTES, FILES, RESULTS
from .settings import Settings

# A worker stores a last checkpoint of outputs that have this file.
ASKS_TO_SAVE = ".ciro-save"


def prepare(files: str, outputs: str, settings: Settings) -> None:
    """Gives a command the surroundings that a container has."""
    import json

    os.environ.update({**settings["env"], **json.loads(os.environ.pop("FUNCTION_SECRETS", "{}"))})
    del sys.argv[1:]
    if not os.path.exists("outputs"):
        os.symlink(outputs, "outputs")
    for name in settings["writes"]:
        os.makedirs(name, exist_ok=True)
    # The checkpoint of a call that has raised an exception has them.
    for name in (RESULTS, BYTES, FILES, ASKS_TO_SAVE):
        with contextlib.suppress(FileNotFoundError):
            os.remove(f"{outputs}/{name}")
    modules, packages = f"{files}/.ciro-modules", f"{files}/.ciro-packages"
    sys.path[:1] = [modules, packages]
    site.addsitedir(packages)
    sys.path.append(files)
    # For the processes that the function starts.
    extend_variable("PYTHONPATH", [modules, packages])
    if os.path.isdir(f"{packages}/bin"):
        extend_variable("PATH", [f"{packages}/bin", os.path.dirname(sys.executable)])
    # Compiled modules would change the shared files.
    os.environ["PYTHONDONTWRITEBYTECODE"], sys.dont_write_bytecode = "1", True
    # PyTorch compiles some of its usual kernels, and fails if it cannot.
    if not _can_compile():
        os.environ.setdefault("TORCH_DISABLE_NATIVE_JIT", "1")
    if levels := loading.context().get("log_levels"):
        set_log_levels(levels)


def _can_compile() -> bool:
    """It imports nothing, since that would slow every start."""
    header = f"{sys.base_prefix}/include/python{sys.version_info[0]}.{sys.version_info[1]}/Python.h"
    compilers = (f"{directory}/{name}" for directory in os.get_exec_path() for name in ("gcc", "clang"))
    return os.path.exists(header) and any(map(os.path.exists, compilers))


def extend_variable(name: str, first: list[str]) -> None:
    os.environ[name] = os.pathsep.join(filter(None, [*first, os.environ.get(name)]))


def set_log_levels(levels: dict[str, int]) -> None:
    """It adds no handler, so that the function's own `basicConfig` still works."""
    import logging

    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)
    if logging.lastResort:
        logging.lastResort.setLevel(logging.NOTSET)
