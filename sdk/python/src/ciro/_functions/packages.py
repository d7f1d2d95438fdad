"""Installs a function's packages on the client, for the workers' platform, and keeps them ready for upload.

uv does it, because pip would choose the dependencies of the client's own system. Only wheels are taken, so no code of
a package runs here. The directory also gets the runner and cloudpickle.
"""

import contextlib
import hashlib
import importlib.metadata
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import cloudpickle
from uv import find_uv_bin

from .._errors import CiroError
from .._transport import log
from .._tree import Tree
from .._uploads import digest_of

NAME = ".ciro-packages"
VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
_RUNNER = Path(__file__).with_name("runner.py")


def prepare(packages: Sequence[str], platform: str) -> list[tuple[Path, dict[str, Any]]]:
    """The items of `shared`, each with its file in the user's cache. Blocks."""
    wanted = sorted(map(_pinned, packages))
    key = json.dumps([wanted, platform, VERSION, cloudpickle.__version__, _RUNNER.read_text("utf-8")])
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "ciro", "packages")
    home = cache / hashlib.sha256(key.encode()).hexdigest()[:32]
    if not home.exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as draft:
            _install(wanted, platform, Path(draft, "tree"))
            _pack(Path(draft, "tree"), Path(draft, "items"))
            # Another process may have been faster.
            with contextlib.suppress(OSError):
                Path(draft, "items").rename(home)
    return [(home / item["sha256"], item) for item in json.loads((home / "items.json").read_text())]


def _pinned(package: str) -> str:
    """A bare name gets the version that the client has, because pickled arguments depend on it."""
    if bare := re.fullmatch(r"([\w.-]+)(\[.*\])?", package):
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            return f"{package}=={importlib.metadata.version(bare[1]).partition('+')[0]}"
    return package


def _install(packages: list[str], platform: str, tree: Path) -> None:
    if packages:
        log.warning("installing %s for the workers; this is done once", ", ".join(packages))
        _run_uv(packages, platform, tree)
    # Scripts name the client's Python, and pickles need the client's cloudpickle.
    for unwanted in ["bin", "cloudpickle"]:
        shutil.rmtree(tree / unwanted, ignore_errors=True)
    shutil.copytree(
        Path(cloudpickle.__file__).parent, tree / "cloudpickle", ignore=shutil.ignore_patterns("__pycache__")
    )
    shutil.copyfile(_RUNNER, tree / "ciro_runner.py")
    # An archive has no times. Some packages have files that do not compile, which is no error.
    compiler = [
        sys.executable,
        "-m",
        "compileall",
        "-qq",
        "-j0",
        "--invalidation-mode=unchecked-hash",
        "-d",
        NAME,
        str(tree),
    ]
    subprocess.run(compiler, env={**os.environ, "PYTHONPYCACHEPREFIX": ""}, capture_output=True)


def _run_uv(packages: list[str], platform: str, tree: Path) -> None:
    target = ["--python", sys.executable, "--python-platform", f"{platform}-manylinux_2_34", "--target", str(tree)]
    index = {"UV_DEFAULT_INDEX": os.environ["PIP_INDEX_URL"]} if "PIP_INDEX_URL" in os.environ else {}
    command = [find_uv_bin(), "pip", "install", "--quiet", "--only-binary=:all:", *target, "--", *packages]
    done = subprocess.run(command, env={**index, **os.environ}, capture_output=True, encoding="utf-8", errors="replace")
    if done.returncode:
        raise CiroError(
            "packages",
            f"the packages cannot be installed for Python {VERSION} on Linux {platform}:\n{done.stderr.strip()}",
            "Each needs a wheel. Name a version that has one, or the path of a wheel that you have built with "
            "`pip wheel`, or install the package in an image of your own and pass image=.",
        )


def _pack(directory: Path, to: Path) -> None:
    tree, archive, items = Tree(directory, False, [], reports=False), directory.with_suffix(".tar"), []
    large = tree.take_large(NAME)
    with archive.open("wb") as written:
        tree.pack(written)
    to.mkdir()
    for name, path in [(NAME, archive), *large]:
        with path.open("rb") as file:
            sha256, size = digest_of(file)
        path.replace(to / sha256)
        items.append({"name": name, "sha256": sha256, "size": size, "unpack": name == NAME})
    (to / "items.json").write_text(json.dumps(items))
