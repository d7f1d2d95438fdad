"""The variables of a run's command."""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import shutil
import sys

from . import interpreter
from .interpreter import VERSION
from .plan import HOME, SECRETS, TEMPORARY, TEMPORARY_OF_PART, Installed, Plan, Python, Recipe

_SOCKET_PATH_MAX = 107
_GPUS = "CUDA_VISIBLE_DEVICES"


class Unsuitable(Exception):
    """The worker cannot run what the client has sent."""


def base_variables(plan: Plan, outputs: str) -> dict[str, str]:
    """Without those of the user. Creates the directories that they name."""
    scratch = os.path.dirname(outputs)
    # The job types of functions set the second, and a local run does not have it.
    variables = {name: value for name, value in os.environ.items() if name not in (SECRETS, "PYTHONHASHSEED")}
    variables.update(_directories(scratch, outputs), PATH=variables.get("PATH", os.defpath))
    # A worker of 0.7.0, which gives no own view, would return the bytecode.
    if not has_own_view(scratch):
        variables["PYTHONDONTWRITEBYTECODE"] = "1"
    if plan["terminal"]:
        variables["TERM"] = "xterm-256color"
    return variables


def check_python(plan: Plan, recipe: Recipe | None) -> None:
    here = f"Python {VERSION} on {os.uname().machine}"
    gets_another = recipe and (recipe["python"] or recipe["conda"])
    if plan["python"] and plan["python"]["needs"] not in ("", here) and not gets_another:
        advice = "choose an image with that version, or add --no-packages to use the image's own packages"
        raise Unsuitable(f"the packages need {plan['python']['needs']}, but this is {here}: {advice}")


def of_part(installed: Installed, outputs: str, number: int) -> Installed:
    """One of several commands has its own home and temporary files, and shares the cache."""
    variables = installed.variables
    temporary = os.path.join(variables["TMPDIR"], f"{TEMPORARY_OF_PART}{number}")
    os.makedirs(temporary, exist_ok=True)
    home = _home_in(outputs, variables["XDG_CACHE_HOME"])
    return installed._replace(variables={**variables, "HOME": home, "TMPDIR": temporary})


def prepare(plan: Plan, installed: Installed, scratch: str, project: str, is_own_view: bool) -> dict[str, str]:
    """Makes the run's Python, and returns all variables of the command."""
    variables = dict(installed.variables)
    if plan["python"]:
        variables.update(_with_python(plan["python"], installed, scratch, project, is_own_view))
    if not shutil.which("python", path=variables["PATH"]):
        variables["PATH"] += f":{_with_name_python(scratch)}"
    python = shutil.which("python", path=variables["PATH"]) or sys.executable
    if not interpreter.can_compile(python, _version_of(python), variables["PATH"]):
        variables.setdefault("TORCH_DISABLE_NATIVE_JIT", "1")
    variables.update({**plan["env"], **json.loads(os.environ.get(SECRETS, "{}"))})
    if os.environ.get(_GPUS) and _GPUS in plan["env"]:
        variables[_GPUS] = _of_own_gpus(plan["env"][_GPUS], os.environ[_GPUS].split(","))
    return {**variables, "CIRO_PATH": variables["PATH"]}


def _with_python(wanted: Python, installed: Installed, scratch: str, project: str, is_own_view: bool) -> dict[str, str]:
    path = [os.path.normpath(os.path.join(project, it)) for it in wanted["paths"]]
    base = os.path.join(scratch, ".ciro-venv")
    if python := installed.python:
        # Scripts may name the project's own environment. A worker with an own view does not return it.
        if wanted["place"] and is_own_view:
            base = os.path.join(project, wanted["place"])
        packages: str | None = interpreter.make_venv(wanted, python, _version_of(python), base, path, installed.sites)
        # With these, `uv run` takes the environment as it is.
        variables = {"VIRTUAL_ENV": base, "UV_PROJECT_ENVIRONMENT": base, "UV_NO_SYNC": "1"}
    else:
        packages = interpreter.make_user_site(installed.variables["CONDA_PREFIX"], base, path, installed.sites)
        variables = {"PYTHONUSERBASE": base}
    if packages and is_own_view:
        interpreter.let_renames_cross_mounts(packages)
    # A hard link would let this run change the cache from which later ones install.
    variables["UV_LINK_MODE"] = "copy"
    return {**variables, "UV_TLS_CA_STORE": "system", "PATH": f"{base}/bin:{installed.variables['PATH']}"}


def _version_of(python: str) -> str:
    """The name of each Python that a run can get ends with it."""
    program = os.path.realpath(python)
    return VERSION if program == os.path.realpath(sys.executable) else program.rpartition("python")[2]


def has_own_view(scratch: str) -> bool:
    """Whether this is a sandbox or a container."""
    own = os.path.join(scratch, TEMPORARY, "tmp")
    return os.path.isdir(own) and os.path.samefile(own, "/tmp")


def _of_own_gpus(numbers: str, own: list[str]) -> str:
    """A run with MIG slices sees the others' too, so its numbers become their ids."""
    return ",".join(own[int(it)] for it in numbers.split(",") if it.isdigit() and int(it) < len(own))


def _with_name_python(scratch: str) -> str:
    """A directory with that program, for an image that has only `python3`."""
    directory = os.path.join(scratch, ".ciro-bin")
    os.mkdir(directory)
    os.symlink(sys.executable, os.path.join(directory, "python"))
    return directory


def _directories(scratch: str, outputs: str) -> dict[str, str]:
    cache = os.path.join(scratch, ".ciro-cache")
    # The worker's own TMPDIR is a short link to the same place, which leaves room for the name of a socket.
    short = os.environ.get("TMPDIR", scratch)
    above = short if os.path.realpath(short) == os.path.realpath(scratch) else scratch
    temporary = "/tmp" if has_own_view(scratch) else os.path.join(above, TEMPORARY, "tmp")
    for directory in (cache, temporary):
        os.makedirs(directory, exist_ok=True)
    return {
        "HOME": _home_in(outputs, cache),
        "TMPDIR": temporary,
        "TMUX_TMPDIR": _for_tmux(temporary),
        "XDG_CACHE_HOME": cache,
        "CUDA_CACHE_PATH": os.path.join(cache, "cuda"),
        "TRITON_CACHE_DIR": os.path.join(cache, "triton"),
    }


def _home_in(outputs: str, cache: str) -> str:
    home = os.path.join(outputs, HOME)
    os.makedirs(home, exist_ok=True)
    with contextlib.suppress(FileExistsError):
        os.symlink(cache, os.path.join(home, ".cache"))
    return home


def _for_tmux(temporary: str) -> str:
    """Without a sandbox, tmux would find the server of another job in /tmp. It resolves the links in this path."""
    if len(os.path.realpath(temporary)) + len(f"/tmux-{os.getuid()}/default") <= _SOCKET_PATH_MAX:
        return temporary
    directory = f"/tmp/ciro-tmux-{os.urandom(8).hex()}"
    try:
        os.mkdir(directory, 0o700)
    except OSError:
        return temporary
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    return directory
