"""Finds the project's own modules that a function needs: those that it names, and all that they import.

A module is the project's own if it belongs neither to Python nor to an installed distribution. A package goes whole,
by the rules for a project's directory. Nothing else that lies beside the script is sent.
"""

import contextlib
import functools
import importlib.util
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO

from .._tree import Tree
from .._uploads import seekable
from .pickling import defining_modules, imports_of

_NEVER = sys.stdlib_module_names | {"", "__main__", "ciro", "cloudpickle"}


def pack(names: Iterable[str], exclude: Sequence[str]) -> IO[bytes] | None:
    """An archive of the modules, or None if there are none. Blocks."""
    left, seen = [name for name in names if name not in defining_modules or "." in name], set(_NEVER)
    with tempfile.TemporaryDirectory() as directory:
        while left:
            top = left.pop().partition(".")[0]
            for name, path in [] if top in seen else _files_of(top, exclude):
                Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(path, Path(directory, name))
                left.extend(_imports_in(path.read_bytes()) if path.suffix == ".py" else [])
            seen.add(top)
        return seekable(Tree(Path(directory), False, [])) if any(Path(directory).iterdir()) else None


def _files_of(module: str, exclude: Sequence[str]) -> Iterator[tuple[Path, Path]]:
    """The name in the archive, and the path, of each file."""
    try:
        spec = importlib.util.find_spec(module)
    except (ImportError, ValueError):
        return
    places = (spec.submodule_search_locations or [spec.origin or ""]) if spec else []
    for place in (Path(place) for place in places if place):
        if {"site-packages", "dist-packages"} & set(place.parts):
            continue
        if place.is_file():
            yield Path(place.name), place
        elif place.is_dir():
            # Without __init__.py, this may be a directory of data that only has a module's name, such as datasets.
            is_package = (place / "__init__.py").exists()
            names = Tree(place, True, exclude if is_package else ["*", "!*/", "!*.py", *exclude]).files()
            yield from ((module / name, place / name) for name in names)


@functools.lru_cache(4096)
def _imports_in(source: bytes) -> list[str]:
    with contextlib.suppress(SyntaxError, ValueError):
        return list(imports_of(compile(source, "", "exec")))
    return []
