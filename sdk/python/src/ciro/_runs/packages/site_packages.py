"""Installs the packages of a run that its worker does not fetch, and keeps them ready for upload.

PyTorch and its libraries are a directory of their own, which a .pth file in the first one names. So another small
package costs no new installation, upload or unpacking of PyTorch.
"""

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from ..._own_files import name_for
from ..._packages import cache, gpus, packed, portable, pure
from ..._packages.installed import PYTHON_VERSION
from ..._packages.locks import Target
from ..._transport import log
from .declared import Own
from .installation import Installation
from .selection import Selection, Selector

NAME = ".ciro-site"
_TORCH_NAME = ".ciro-site-torch"
_OF_TORCH = re.compile(r"torch|(pytorch-)?triton|nvidia-.*|cuda-.*")
_FORMAT = 2
# A larger installation says what takes its time.
_QUIET_FILES_MAX = 2000


class Part(NamedTuple):
    # Those of `shared`. The part's directory in the cache has their files.
    items: list[dict[str, Any]]
    torch: gpus.Torch | None
    # How many it has.
    packages: int
    is_compiled: bool
    # The text of each script in `bin`, if this is PyTorch's part.
    scripts: dict[str, str]


def prepare(
    selection: Selection, names: set[str], selector: Selector, own: dict[str, Own], here: Installation, target: Target
) -> list[str]:
    """Returns the names of the parts in the cache. Of the lock's packages, they have those in `names`."""
    choice = selection.choice
    of_torch = set(filter(_OF_TORCH.fullmatch, names)) if "torch" in names else set()
    others = names - of_torch

    def key(names: set[str], *more: object) -> str:
        releases = {name: choice.built.get(name) or choice.lock[name] for name in names}
        return name_for(_FORMAT, target.platform, target.minor_python(), PYTHON_VERSION, releases, *more)

    def install(names: set[str], tree: Path) -> None:
        if names:
            selector.resolver(selection.wanted, selection.provided).install(choice, names, tree)

    def fill(tree: Path) -> None:
        install(others, tree)
        for name in selection.copied:
            pure.copy(here.distributions()[name], name, here.files_of(name), tree)
        portable.make_portable(tree)
        for name, it in own.items():
            metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {it.version}\n"
            pure.write_metadata(name, it.version, metadata, it.entry_points, tree)
        if of_torch:
            _link_torch(load(key(of_torch)), tree)

    def fill_torch(tree: Path) -> None:
        install(of_torch, tree)
        portable.make_portable(tree)

    parts = [_cached(key(of_torch), _TORCH_NAME, fill_torch)] if of_torch else []
    copies = {name: stamp_of(here.files_of(name)) for name in selection.copied}
    return [_cached(key(others, parts, copies, own), NAME, fill), *parts]


def load(name: str) -> Part:
    return Part(*json.loads((cache.directory() / name / "part.json").read_bytes()))


def stamp_of(files: dict[str, Path]) -> str:
    stats = {name: path.stat() for name, path in files.items()}
    return name_for({name: [it.st_size, it.st_mtime_ns, it.st_ctime_ns] for name, it in stats.items()})


def _cached(name: str, top: str, fill: Callable[[Path], None]) -> str:
    if not cache.has(name):
        with cache.draft() as draft:
            (draft / "tree").mkdir()
            fill(draft / "tree")
            part = _pack(draft / "tree", top, draft / "part")
            (draft / "part/part.json").write_text(json.dumps(part))
            cache.keep(draft / "part", name)
    return name


def _pack(tree: Path, top: str, to: Path) -> Part:
    files = list(tree.rglob("*"))
    if len(files) > _QUIET_FILES_MAX:
        log.warning("compiling and packing their %d files", len(files))
    portable.compile_modules(tree, top)
    programs = {it.name: it.read_bytes() for it in tree.glob("bin/*") if it.is_file()} if top == _TORCH_NAME else {}
    scripts = {name: it.decode("latin-1") for name, it in programs.items() if it.startswith(b"#!")}
    torch = gpus.torch_in(tree)
    count = len(list(tree.glob("*.dist-info")))
    is_compiled = any(it.suffix == ".so" for it in files)
    return Part(packed.pack(tree, top, to), torch, count, is_compiled, scripts)


def _link_torch(part: Part, tree: Path) -> None:
    """`addsitedir` also reads the .pth files of that directory. `sitedir` is a variable of the `site` module."""
    path = f"os.path.join(sys._getframe(1).f_locals['sitedir'], '..', '{_TORCH_NAME}')"
    (tree / "ciro-torch.pth").write_bytes(f"import os, site, sys; site.addsitedir({path})\n".encode())
    (tree / "bin").mkdir(exist_ok=True)
    for name, text in part.scripts.items():
        (tree / "bin" / name).write_bytes(text.encode("latin-1"))
        (tree / "bin" / name).chmod(0o755)
