"""Finds the Python that the command would use on this machine, which need not be the one that runs `ciro`."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from ..._errors import CiroError
from ..._packages.indexes import Uv, UvFailed
from ..._packages.installed import FULL_PYTHON_VERSION, PYTHON_VERSION
from ..uv_run import UvRun

PYTHON = re.compile(r"python[\d.]*(\.exe)?")
_QUESTION = """
import json, sys
print(json.dumps(["%d.%d.%d" % sys.version_info[:3], sys.prefix, sys.path, sys.executable]))
"""
_ACTIVE = ("VIRTUAL_ENV", "CONDA_PREFIX")


class Home(NamedTuple):
    # Such as 3.12.3.
    version: str
    prefix: str
    # Its `sys.path`.
    path: list[str]
    executable: str

    def minor_version(self) -> str:
        return self.version.rpartition(".")[0]

    def is_conda_environment(self) -> bool:
        """conda's own one, base, does not count, since it is active in every shell and belongs to no project."""
        return Path(self.prefix, "conda-meta").is_dir() and not _is_base(self.prefix)

    def is_at(self, prefix: str) -> bool:
        return os.path.realpath(prefix) == os.path.realpath(self.prefix)

    def is_venv_of(self, root: Path) -> bool:
        """Whether it is a virtual environment that is active or lies in the project."""
        is_chosen = self.is_at(os.environ.get("VIRTUAL_ENV") or os.devnull) or Path(self.prefix).is_relative_to(root)
        return is_chosen and Path(self.prefix, "pyvenv.cfg").is_file()


def own() -> Home:
    return Home(FULL_PYTHON_VERSION, sys.prefix, sys.path, sys.executable)


def find(program: str, uv: UvRun | None, root: Path) -> Home:
    """That of `uv run`, else the program's environment, else the active one, the project's, or ours."""
    if uv:
        return _of_uv(uv)
    if is_in_environment(program):
        return _in_environment(Path(program).absolute().parents[1])
    active = (os.environ[name] for name in _ACTIVE if os.environ.get(name))
    prefix = next((it for it in active if not _is_base(it)), None)
    if prefix:
        return _in_environment(Path(prefix))
    if PYTHON.fullmatch(os.path.basename(program)) or Path(sys.prefix).is_relative_to(root):
        return own()
    # A script or a Makefile may activate the project's environment by itself.
    above = (it for it in [Path.cwd(), *Path.cwd().parents] if it.is_relative_to(root))
    inside = (it / name for it in above for name in (".venv", "venv") if (it / name / "pyvenv.cfg").is_file())
    return _in_environment(next(inside, Path(sys.prefix)))


def is_in_environment(program: str) -> bool:
    """As .venv/bin/pytest is."""
    directory = Path(program).parent
    is_marked = any((directory.parent / mark).exists() for mark in ("pyvenv.cfg", "conda-meta"))
    return directory.name in ("bin", "Scripts") and is_marked


def check_program(program: str, home: Home) -> None:
    """Refuses another Python than the one whose version and packages the run gets."""
    if not PYTHON.fullmatch(os.path.basename(program)):
        return
    found = shutil.which(program)
    versions = ("python", "python3", f"python{home.minor_version()}")
    if not found and not os.path.dirname(program) and program not in versions:
        raise CiroError("other_python", f"the run would get {versions[-1]}, and not {program}", "Write: python")
    if found and not home.is_at(str(Path(found).absolute().parents[1])) and not home.is_at(_asked(found).prefix):
        detail = f"{program} is {found}, but the run would get the packages of {home.prefix}"
        raise CiroError("other_python", detail, "Activate the project's environment, or begin with `uv run`.")


def _is_base(prefix: str) -> bool:
    return Path(prefix, "condabin").is_dir()


def _in_environment(prefix: Path) -> Home:
    """An environment of conda may have no Python."""
    if own().is_at(str(prefix)):
        return own()
    directories = os.pathsep.join(str(prefix / name) for name in ("bin", "Scripts", ""))
    python = shutil.which("python", path=directories)
    return _asked(python) if python else own()._replace(prefix=str(prefix), path=[""])


def _of_uv(uv: UvRun) -> Home:
    """Until uv has made an environment, only the version of its Python counts."""
    try:
        python = Uv(Path.cwd()).ask("python", "find", *filter(None, [uv.python])).strip()
    except UvFailed as error:
        raise CiroError("other_python", f"uv finds no Python for the project: {error}", "Run `uv sync`.") from None
    if is_in_environment(python):
        return _in_environment(Path(python).parents[1])
    found = _asked(python)
    return own() if found.minor_version() == PYTHON_VERSION else found


def _asked(python: str) -> Home:
    """It may be a shim such as pyenv's."""
    answer = subprocess.run([python, "-c", _QUESTION], capture_output=True, text=True, stdin=subprocess.DEVNULL)
    if answer.returncode:
        raise CiroError("other_python", f"{python} does not start: {answer.stderr.strip()}")
    return Home(*json.loads(answer.stdout.splitlines()[-1]))
