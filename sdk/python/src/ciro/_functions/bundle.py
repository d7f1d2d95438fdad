"""Installs a function's packages on the client, for the workers' platform, and keeps them ready for upload.

uv does it, because pip would choose the dependencies of the client's own system. The directory also gets the runner and
cloudpickle. It has no trace of the client: no path, no time, and no URL of an index.
"""

import functools
import json
import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import cloudpickle

from .._errors import CiroError
from .._own_files import name_for
from .._packages import cache, gpus, installed, packed
from .._packages.indexes import Uv, UvFailed, advice_on
from .._packages.installed import FULL_PYTHON_VERSION, PYTHON_VERSION
from .._packages.locks import Entry, Target
from .._packages.portable import compile_modules, make_portable
from .._packages.requirements import Requirements
from .._packages.resolver import Choice, Resolver
from .._transport import log

NAME = ".ciro-packages"
_CACHE_FORMAT = 4
_ON_WORKER = Path(__file__).with_name("on_worker")


class Packages(NamedTuple):
    # The items of `shared`, each with its file in the user's cache.
    # The archive comes first. An earlier one may exist only in the cluster.
    files: list[tuple[Path | None, dict[str, Any]]]
    # The names of the top-level modules.
    modules: list[str]
    torch: gpus.Torch | None


def prepare(packages: Sequence[str | os.PathLike[str]], platform: str, needs_gpu: bool = False) -> Packages:
    """Blocks."""
    wanted = Requirements(packages)
    try:
        home, is_variant_pinned = _installed(wanted, platform, needs_gpu)
    except UvFailed as error:
        raise CiroError(
            "packages",
            f"the packages cannot be installed for Python {PYTHON_VERSION} on Linux {platform}:\n{error}",
            advice_on(str(error), "image="),
        ) from None
    items, modules, torch = json.loads((home / "items.json").read_text())
    for note in gpus.check_build(torch, is_variant_pinned) if needs_gpu else []:
        log.warning("%s", note)
    return Packages([(home / item["sha256"], item) for item in items], modules, torch)


def find_cached(sha256: str) -> Path | None:
    return next(cache.directory().glob(f"*/{sha256}"), None) if sha256.isalnum() else None


def _installed(wanted: Requirements, platform: str, needs_gpu: bool) -> tuple[Path, bool]:
    """The cache has two steps, so that a new package on the client does not install the same versions again.

    Returns the directory, and whether PyTorch's variant is pinned.
    """
    target = Target(platform, FULL_PYTHON_VERSION, needs_gpu, sys.executable)
    uv = Uv(wanted.directory()) if wanted else None
    choice = _chosen(wanted, uv, target) if uv else Choice({}, False, {}, [])
    # The modules of an editable package are sent as the project's own.
    lock = {name: entry for name, entry in choice.lock.items() if not _is_editable(entry)}
    name = name_for(
        lock, choice.built, platform, PYTHON_VERSION, _CACHE_FORMAT, cloudpickle.__version__, _runner_digest()
    )
    if not cache.has(name):
        with cache.draft() as draft:
            if uv and lock:
                Resolver(wanted, uv, target, draft, installed.everything()).install(choice, lock, draft / "tree")
            _complete(draft / "tree")
            modules = sorted({path.name.partition(".")[0] for path in (draft / "tree").iterdir()})
            torch = gpus.torch_in(draft / "tree")
            items = packed.pack(draft / "tree", NAME, draft / "items")
            (draft / "items/items.json").write_text(json.dumps([items, modules, torch]))
            cache.keep(draft / "items", name)
    return cache.directory() / name, choice.is_variant_pinned


def _chosen(wanted: Requirements, uv: Uv, target: Target) -> Choice:
    here = installed.everything()
    versions = {name: [it.version, it.is_direct and it.distribution.read_text("RECORD")] for name, it in here.items()}
    name = name_for(_CACHE_FORMAT, wanted.identity(), uv.stamp, target, versions)
    known = Choice(*fields) if (fields := cache.load(name)) else None
    if known and all(map(cache.has, known.built.values())):
        return known
    with cache.draft() as draft:
        choice = Resolver(wanted, uv, target, draft, here).resolve(_is_editable)
    for note in choice.notes:
        log.warning("%s", note)
    cache.store(name, choice)
    return choice


def _is_editable(entry: Entry) -> bool:
    return bool(entry.get("directory", {}).get("editable"))


@functools.cache
def _runner_digest() -> str:
    return name_for(*(path.read_text("utf-8") for path in sorted(_ON_WORKER.rglob("*.py"))))


def _complete(tree: Path) -> None:
    make_portable(tree)
    # Pickles need the client's cloudpickle.
    shutil.rmtree(tree / "cloudpickle", ignore_errors=True)
    compiled = shutil.ignore_patterns("__pycache__")
    shutil.copytree(Path(cloudpickle.__file__).parent, tree / "cloudpickle", ignore=compiled)
    shutil.copytree(_ON_WORKER, tree, ignore=compiled, dirs_exist_ok=True)
    # A real package of that name wins over this module.
    (tree / "stand_in.py").rename(tree / "ciro.py")
    compile_modules(tree, NAME)
