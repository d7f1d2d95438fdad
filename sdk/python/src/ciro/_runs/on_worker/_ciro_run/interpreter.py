"""Gives a run a Python of its own: pip installs there, and the packages of the store and of the client lie behind it.

That is a virtual environment. In an environment of conda or pixi, it is the user's site of that environment's Python.
"""

from __future__ import annotations

import contextlib
import glob
import os
import shlex
import shutil
import sys

from .plan import Python

VERSION = f"{sys.version_info[0]}.{sys.version_info[1]}"


def make_venv(wanted: Python, python: str, version: str, venv: str, path: list[str], sites: list[str]) -> str:
    """Makes it by hand, because Debian ships a part of the module `venv` in a package of its own.

    Returns its directory of packages.
    """
    packages = os.path.join(venv, "lib", f"python{version}", "site-packages")
    os.makedirs(packages)
    os.mkdir(os.path.join(venv, "bin"))
    os.symlink("lib", os.path.join(venv, "lib64"))
    for name in ("python", "python3", f"python{version}"):
        os.symlink(python, os.path.join(venv, "bin", name))
    _write(
        os.path.join(venv, "pyvenv.cfg"), f"home = {os.path.dirname(python)}\ninclude-system-site-packages = false\n"
    )
    activation = f"export VIRTUAL_ENV={shlex.quote(venv)}\nexport PATH=$VIRTUAL_ENV/bin:$PATH\ndeactivate() {{ :; }}\n"
    _write(os.path.join(venv, "bin", "activate"), activation)
    of_image = [it for it in sys.path if wanted["keeps_image_packages"] and it.endswith("-packages")]
    _add_pip(venv, packages, python, version)
    _link_packages(venv, packages, path, sites, of_image)
    return packages


def make_user_site(prefix: str, base: str, path: list[str], sites: list[str]) -> str | None:
    """Returns its directory of packages, or None if the environment has no Python."""
    program = os.path.join(prefix, "bin", "python")
    if not os.path.exists(program):
        return None
    packages = os.path.join(base, "lib", os.path.basename(os.path.realpath(program)), "site-packages")
    os.makedirs(packages)
    os.mkdir(os.path.join(base, "bin"))
    _link_packages(base, packages, path, sites, [])
    return packages


def can_compile(python: str, version: str, search_path: str) -> bool:
    """PyTorch compiles some of its usual kernels, and fails if it cannot."""
    has_header = os.path.exists(f"{_prefix_of(python)}/include/python{version}/Python.h")
    return has_header and any(shutil.which(it, path=search_path) for it in ("gcc", "clang"))


def let_renames_cross_mounts(packages: str) -> None:
    shutil.copyfile(os.path.join(os.path.dirname(__file__), "renames.py"), os.path.join(packages, "_ciro_renames.py"))
    _write(os.path.join(packages, "_ciro_renames.pth"), "import _ciro_renames; _ciro_renames.install()\n")


def _link_packages(base: str, packages: str, path: list[str], sites: list[str], of_image: list[str]) -> None:
    """Packages such as JupyterLab look for their other files below `base`."""
    lines = [f"import sys; sys.path.append({it!a})\n" for it in path]
    lines += [f"import site; site.addsitedir({it!a})\n" for it in [*sites, *of_image]]
    _write(os.path.join(packages, "ciro.pth"), "".join(lines))
    for site in sites:
        for top in ("bin", "share", "etc"):
            _link_files(os.path.join(site, top), os.path.join(base, top))


def _link_files(source: str, to: str) -> None:
    """The directories are the run's own, so that pip can add to them."""
    for directory, _, names in os.walk(source):
        place = to + directory[len(source) :]
        os.makedirs(place, exist_ok=True)
        for name in names:
            with contextlib.suppress(FileExistsError):
                os.symlink(os.path.join(directory, name), os.path.join(place, name))


def _add_pip(venv: str, packages: str, python: str, version: str) -> None:
    """It installs into the run's environment. A pip among the run's own packages comes first.

    Python brings pip as a wheel, which runs as it is. Debian keeps it in the second place.
    """
    places = (f"{_prefix_of(python)}/lib*/python{version}/ensurepip/_bundled", "/usr/share/python-wheels")
    wheels = [path for place in places for path in glob.glob(f"{place}/pip-*.whl")]
    _write(os.path.join(packages, "pip.pth"), "".join(f"{path}\n" for path in wheels[:1]))
    for name in ("pip", "pip3"):
        _write(os.path.join(venv, "bin", name), '#!/bin/sh\nexec "${0%/*}/python" -m pip "$@"\n')
        os.chmod(os.path.join(venv, "bin", name), 0o755)


def _prefix_of(python: str) -> str:
    return os.path.dirname(os.path.dirname(os.path.realpath(python)))


def _write(path: str, text: str) -> None:
    with open(path, "w") as file:
        file.write(text)
