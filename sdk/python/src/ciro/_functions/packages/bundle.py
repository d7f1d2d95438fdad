"""Installs a function's packages on the client, for the workers' platform, and keeps them ready for upload.

uv does it, because pip would choose the dependencies of the client's own system. The directory also gets the runner and
cloudpickle. It has no trace of the client: no path, no time, and no URL of an index.
"""

import functools
import importlib.metadata
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import cloudpickle

from ..._errors import CiroError
from ..._transport import log
from ..._tree import Tree
from ..._uploads import digest_of
from . import cache, gpus, installed
from .indexes import Uv, UvFailed
from .requirements import Requirements
from .resolver import Choice, Resolver

NAME = ".ciro-packages"
VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
_CACHE_FORMAT = 3
_ON_WORKER = Path(__file__).parents[1] / "on_worker"
# The start of a script that names the client's Python. A long path needs the second form.
_SHEBANG = re.compile(rb"\A(#!.*python.*\n|#!/bin/sh\n'''exec' .*\n' '''\n)")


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
            f"the packages cannot be installed for Python {VERSION} on Linux {platform}:\n{error}",
            advice_on(str(error), "image="),
        ) from None
    items, modules, torch = json.loads((home / "items.json").read_text())
    if needs_gpu:
        gpus.check_build(torch, is_variant_pinned)
    return Packages([(home / item["sha256"], item) for item in items], modules, torch)


def find_cached(sha256: str) -> Path | None:
    return next(cache.directory().glob(f"*/{sha256}"), None) if sha256.isalnum() else None


def advice_on(message: str, image_option: str) -> str:
    if "index-strategy" in message:
        return (
            "A package comes from the first index that has its name. Name the URL of the wheel that you need in place "
            "of its index. If you trust all indexes equally, set the variable UV_INDEX_STRATEGY=unsafe-best-match."
        )
    if re.search("wheel|[Bb]uild|source distribution", message):
        return (
            "A compiled package needs a wheel. Name a version that has one, or the path of a wheel that you have built "
            f"on Linux with `pip wheel`, or install the package in an image of your own and pass {image_option}."
        )
    return f"Correct that requirement, or install the packages in an image of your own and pass {image_option}."


def _installed(wanted: Requirements, platform: str, needs_gpu: bool) -> tuple[Path, bool]:
    """The cache has two steps, so that a new package on the client does not install the same versions again.

    Returns the directory, and whether PyTorch's variant is pinned.
    """
    uv = Uv(wanted.directory()) if wanted else None
    sources = [sorted(wanted.lines), wanted.options(), wanted.stamp, uv and uv.stamp, platform, VERSION, _CACHE_FORMAT]
    choice = _chosen(wanted, uv, platform, needs_gpu, sources) if uv else None
    # The names and versions of packages from an index are in the choice, whichever of them were asked for.
    others = [line for line in sorted(wanted.lines) if not is_plain(line)]
    chosen = [*choice[:4], *filter(None, [choice.built])] if choice else []
    name = cache.key([others, *sources[1:]], chosen, cloudpickle.__version__, _runner_digest())
    if not (cache.directory() / name).exists():
        with cache.draft() as draft:
            if uv and choice:
                Resolver(wanted, uv, platform, needs_gpu, draft).install(choice, draft / "tree")
            _complete(draft / "tree")
            modules = sorted({path.name.partition(".")[0] for path in (draft / "tree").iterdir()})
            torch = gpus.torch_in(draft / "tree")
            items = pack(draft / "tree", NAME, draft / "items")
            (draft / "items/items.json").write_text(json.dumps([items, modules, torch]))
            cache.keep(draft / "items", name)
    return cache.directory() / name, bool(choice and choice.is_variant_pinned)


def _chosen(wanted: Requirements, uv: Uv, platform: str, needs_gpu: bool, sources: object) -> Choice:
    versions = {name: it.version for name, it in installed.everything().items()}
    path = cache.directory() / cache.key(sources, needs_gpu, versions)
    if not path.exists():
        with cache.draft() as draft:
            choice = Resolver(wanted, uv, platform, needs_gpu, draft).resolve()
            for note in choice.notes:
                log.warning("%s", note)
            (draft / "choice").write_text(json.dumps(choice))
            (draft / "choice").replace(path)
    return Choice(*json.loads(path.read_text()))


def is_plain(line: str) -> bool:
    """Whether a requirement says no more than a name and a version."""
    return bool(re.fullmatch(r"\w[\w.-]*(\[.*\])?(==[\w.+!]+)?", line))


@functools.cache
def _runner_digest() -> str:
    return cache.key(*(path.read_text("utf-8") for path in sorted(_ON_WORKER.rglob("*.py"))))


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


def make_portable(tree: Path) -> None:
    _remove_editable(tree)
    _replace_launchers(tree)
    _remove_traces(tree)


def compile_modules(tree: Path, top: str) -> None:
    """An archive has no times. Some packages have files that do not compile, which is no error."""
    options = ["-qq", "-j0", "--invalidation-mode=unchecked-hash", "-d", top, str(tree)]
    env = {**os.environ, "PYTHONPYCACHEPREFIX": ""}
    done = subprocess.run([sys.executable, "-m", "compileall", *options], env=env, capture_output=True)
    # After Ctrl-C, the cache would keep modules that every job has to compile again.
    if done.returncode not in (0, 1) or re.search(b"KeyboardInterrupt|BrokenProcessPool", done.stderr):
        raise CiroError("packages", "the compilation of the packages was interrupted", "Try again.")


def _remove_editable(tree: Path) -> None:
    """A member of a workspace would be a path of this machine. Its modules are sent as the project's own."""
    for origin in list(tree.glob("*.dist-info/direct_url.json")):
        if json.loads(origin.read_bytes()).get("dir_info", {}).get("editable"):
            for name in re.findall(r"(?m)^([^,/]+),", origin.with_name("RECORD").read_text("utf-8")):
                (tree / name).unlink(missing_ok=True)
            shutil.rmtree(origin.parent)


def _replace_launchers(tree: Path) -> None:
    """On Windows, uv makes a program of Windows for each entry point."""
    for info in tree.glob("*.dist-info"):
        for point in importlib.metadata.PathDistribution(info).entry_points:
            if point.group in ("console_scripts", "gui_scripts") and (tree / f"bin/{point.name}.exe").exists():
                (tree / f"bin/{point.name}.exe").unlink()
                script = (
                    f"#!/usr/bin/env python3\nimport sys\nimport {point.module} as own\nsys.exit(own.{point.attr}())\n"
                )
                (tree / "bin" / point.name).write_bytes(script.encode())


def _remove_traces(tree: Path) -> None:
    for script in filter(Path.is_file, tree.glob("bin/*")):
        if start := _SHEBANG.match(content := script.read_bytes()):
            script.write_bytes(b"#!/usr/bin/env python3\n" + content[start.end() :])
    for path in [*tree.glob("*.dist-info/direct_url.json"), *tree.glob("*.dist-info/uv_*.json")]:
        path.unlink()
    for record in tree.glob("*.dist-info/RECORD"):
        text = re.sub(rb"(?m)^.*\.dist-info/(direct_url|uv_\w+)\.json,.*\n", b"", record.read_bytes())
        record.write_bytes(re.sub(rb"(?m)^((?:\.\./)*bin/[^,]*),.*", rb"\1,,", text))


def pack(directory: Path, top: str, to: Path) -> list[dict[str, Any]]:
    """Returns the items of `shared`, and moves their files to `to`, named by their digests."""
    tree, archive, items = Tree(directory, False, [], is_checked=False), directory.with_suffix(".tar"), []
    # A file that is sent by itself is not executable.
    large = tree.take_large(top, keeps=lambda path: path.parent.name == "bin")
    with archive.open("wb") as written:
        tree.pack(written)
    to.mkdir()
    for name, path in [(top, archive), *large]:
        with path.open("rb") as file:
            sha256, size = digest_of(file)
        path.replace(to / sha256)
        items.append({"name": name, "sha256": sha256, "size": size, "unpack": name == top})
    return items
