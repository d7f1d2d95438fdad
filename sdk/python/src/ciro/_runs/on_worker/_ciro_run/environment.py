"""The variables of a run's command, and its virtual environment."""

from __future__ import annotations

import atexit
import contextlib
import glob
import json
import os
import shutil
import sys

from .plan import HOME, SECRETS, SITE, TEMPORARY, Plan, Python

_VERSION = f"{sys.version_info[0]}.{sys.version_info[1]}"
_SOCKET_PATH_MAX = 107
_GPUS = "CUDA_VISIBLE_DEVICES"
# Python brings pip as a wheel, which runs as it is. Debian keeps it in the second place.
_PIP_WHEELS = (f"{os.path.dirname(os.__file__)}/ensurepip/_bundled/pip-*.whl", "/usr/share/python-wheels/pip-*.whl")


class Unsuitable(Exception):
    """The worker cannot run what the client has sent."""


def prepare(plan: Plan, files: str, outputs: str, project: str) -> dict[str, str]:
    """Creates the directories that the variables name."""
    scratch = os.path.dirname(outputs)
    variables = dict(os.environ)
    secrets = json.loads(variables.pop(SECRETS, "{}"))
    # The job types of functions set it, and a local run does not have it.
    variables.pop("PYTHONHASHSEED", None)
    variables.update(_directories(scratch, outputs), PYTHONDONTWRITEBYTECODE="1")
    if plan["terminal"]:
        variables["TERM"] = "xterm-256color"
    if plan["python"]:
        venv, site = os.path.join(scratch, ".ciro-venv"), os.path.join(files, SITE)
        _make_venv(plan["python"], venv, site, project)
        if has_own_view(scratch):
            _let_renames_cross_mounts(venv)
        variables["VIRTUAL_ENV"] = venv
        variables["PATH"] = f"{venv}/bin:{site}/bin:{variables.get('PATH', os.defpath)}"
    elif not shutil.which("python"):
        variables["PATH"] = f"{variables.get('PATH', os.defpath)}:{_with_name_python(scratch)}"
    if not _can_compile():
        variables.setdefault("TORCH_DISABLE_NATIVE_JIT", "1")
    variables.update({**plan["env"], **secrets})
    if os.environ.get(_GPUS) and _GPUS in plan["env"]:
        variables[_GPUS] = _of_own_gpus(plan["env"][_GPUS], os.environ[_GPUS].split(","))
    return {**variables, "CIRO_PATH": variables.get("PATH", os.defpath)}


def has_own_view(scratch: str) -> bool:
    """Whether this is a sandbox or a container."""
    own = os.path.join(scratch, TEMPORARY, "tmp")
    return os.path.isdir(own) and os.path.samefile(own, "/tmp")


def _can_compile() -> bool:
    """PyTorch compiles some of its usual kernels, and fails if it cannot."""
    has_header = os.path.exists(f"{sys.base_prefix}/include/python{_VERSION}/Python.h")
    return has_header and bool(shutil.which("gcc") or shutil.which("clang"))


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
    home, cache = os.path.join(outputs, HOME), os.path.join(scratch, ".ciro-cache")
    # The worker's own TMPDIR is a short link to the same place, which leaves room for the name of a socket.
    short = os.environ.get("TMPDIR", scratch)
    above = short if os.path.realpath(short) == os.path.realpath(scratch) else scratch
    temporary = "/tmp" if has_own_view(scratch) else os.path.join(above, TEMPORARY, "tmp")
    for directory in (home, cache, temporary):
        os.makedirs(directory, exist_ok=True)
    with contextlib.suppress(FileExistsError):
        os.symlink(cache, os.path.join(home, ".cache"))
    return {
        "HOME": home,
        "TMPDIR": temporary,
        "TMUX_TMPDIR": _for_tmux(temporary),
        "XDG_CACHE_HOME": cache,
        "CUDA_CACHE_PATH": os.path.join(cache, "cuda"),
        "TRITON_CACHE_DIR": os.path.join(cache, "triton"),
    }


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


def _make_venv(python: Python, venv: str, site: str, project: str) -> None:
    """Makes it by hand, because Debian ships a part of the module `venv` in a package of its own."""
    here = f"Python {_VERSION} on {os.uname().machine}"
    if python["needs"] not in ("", here):
        advice = "choose an image with that version, or add --no-packages to use the image's own packages"
        raise Unsuitable(f"the packages need {python['needs']}, but this is {here}: {advice}")
    program = os.path.realpath(sys.executable)
    packages = os.path.join(venv, "lib", f"python{_VERSION}", "site-packages")
    os.makedirs(packages)
    os.mkdir(os.path.join(venv, "bin"))
    os.symlink("lib", os.path.join(venv, "lib64"))
    # Packages such as JupyterLab look for their other files below `sys.prefix`.
    for name in ("share", "etc"):
        os.symlink(os.path.join(site, name), os.path.join(venv, name))
    for name in ("python", "python3", f"python{_VERSION}"):
        os.symlink(program, os.path.join(venv, "bin", name))
    with open(os.path.join(venv, "pyvenv.cfg"), "w") as file:
        file.write(f"home = {os.path.dirname(program)}\ninclude-system-site-packages = false\n")

    own = [os.path.normpath(os.path.join(project, path)) for path in python["paths"]]
    of_image = [path for path in sys.path if python["keeps_image_packages"] and path.endswith("-packages")]
    with open(os.path.join(packages, "ciro.pth"), "w") as file:
        file.writelines(f"import sys; sys.path.append({path!a})\n" for path in own)
        file.writelines(f"import site; site.addsitedir({path!a})\n" for path in [site, *of_image])
    _add_pip(venv, packages)


def _let_renames_cross_mounts(venv: str) -> None:
    packages = os.path.join(venv, "lib", f"python{_VERSION}", "site-packages")
    shutil.copyfile(os.path.join(os.path.dirname(__file__), "renames.py"), os.path.join(packages, "_ciro_renames.py"))
    with open(os.path.join(packages, "_ciro_renames.pth"), "w") as file:
        file.write("import _ciro_renames; _ciro_renames.install()\n")


def _add_pip(venv: str, packages: str) -> None:
    """It installs into the run's environment. A pip among the run's own packages comes first."""
    wheels = [path for pattern in _PIP_WHEELS for path in glob.glob(pattern)]
    with open(os.path.join(packages, "pip.pth"), "w") as file:
        file.writelines(f"{path}\n" for path in wheels[:1])
    for name in ("pip", "pip3"):
        with open(os.open(os.path.join(venv, "bin", name), os.O_WRONLY | os.O_CREAT, 0o755), "w") as file:
            file.write('#!/bin/sh\nexec "${0%/*}/python" -m pip "$@"\n')
