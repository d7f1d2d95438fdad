"""Finds the project's own modules that a function needs: those that it names, and all that they import.

A module is the project's own if it belongs neither to Python nor to an installed distribution. A package goes whole,
by the rules for a project's directory. A file that git ignores goes only if it is imported, and with a warning. Nothing
else that lies beside the script is sent.
"""

import ast
import contextlib
import functools
import importlib.machinery
import importlib.util
import marshal
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO

from ..._transport import log
from ..._tree import Tree, is_excluded, is_ignored_by_git
from ..._uploads import seekable
from ..packages import installed
from .pickling import Sent, defining_modules

_NEVER = sys.stdlib_module_names | {"", "__main__", "ciro", "cloudpickle"}


def collect(sent: Sent, exclude: Sequence[str]) -> dict[Path, Path]:
    """The path of each file, by its name in the archive. Notes the modules in `sent`. Blocks."""
    wanted = [name for name in sent.modules if name not in defining_modules or "." in name]
    files = _collect(wanted, exclude, sent.modules_of_own)
    sent.own_modules.update(name.parts[0].partition(".")[0] for name in files)
    return files


def pack(files: dict[Path, Path]) -> IO[bytes]:
    """Blocks."""
    with tempfile.TemporaryDirectory() as directory:
        for name, path in files.items():
            Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, Path(directory, name))
            # Before Python 3.11, the bytecode of a set differs from run to run.
            if name.suffix == ".py" and sys.version_info >= (3, 11):
                _add_bytecode(Path(directory, name), name.as_posix())
        installed.write_metadata(list(files.values()), Path(directory))
        return seekable(Tree(Path(directory), False, []))


def _add_bytecode(path: Path, name: str) -> None:
    """Workers cannot write to the modules, so each job would compile them again. The format is that of PEP 552."""
    source, compiled = (
        path.read_bytes(),
        path.parent / "__pycache__" / f"{path.stem}.{sys.implementation.cache_tag}.pyc",
    )
    with contextlib.suppress(SyntaxError, ValueError, RecursionError):
        # Later versions of marshal depend on reference counts, and so give other bytes in another process.
        code = marshal.dumps(compile(source, name, "exec", dont_inherit=True, optimize=0), 2)
        compiled.parent.mkdir(exist_ok=True)
        compiled.write_bytes(importlib.util.MAGIC_NUMBER + b"\1\0\0\0" + importlib.util.source_hash(source) + code)


def _collect(left: list[str], exclude: Sequence[str], seen: set[str]) -> dict[Path, Path]:
    """Adds all modules that it meets to `seen`."""
    files = dict[Path, Path]()
    seen.clear()
    while left:
        module = left.pop()
        top = module.partition(".")[0]
        if module in seen or top in _NEVER:
            continue
        seen.add(module)
        left.append(module.rpartition(".")[0])
        found = [*_package_files(top, exclude)] if module == top else []
        for name, path in [*found, *_imported_file(module)]:
            if name in files or is_excluded(path, _root_of(name, path), exclude):
                continue
            if (name, path) not in found and is_ignored_by_git(path):
                log.warning(
                    "%s is sent although git ignores it, because it is imported; .ciroignore keeps it here", path
                )
            files[name] = path
            left.extend(_imports_in(path.read_bytes(), name.parent.parts) if path.suffix == ".py" else [])
    return files


def _root_of(name: Path, path: Path) -> Path:
    """The directory of the top-level package, or the one that a single module is in."""
    return path.parents[max(len(name.parts) - 2, 0)]


def _places_of(top: str) -> list[Path]:
    """The file of a module of the project, or the directories of its package."""
    try:
        spec = importlib.util.find_spec(top)
    except (ImportError, ValueError):
        return []
    places = (spec.submodule_search_locations or [spec.origin or ""]) if spec else []
    return [Path(it).absolute() for it in places if it and not installed.is_installed_path(Path(it))]


def _package_files(top: str, exclude: Sequence[str]) -> Iterator[tuple[Path, Path]]:
    for place in filter(Path.is_dir, _places_of(top)):
        # Without __init__.py, this may be a directory of data that only has a module's name, such as datasets.
        is_package = (place / "__init__.py").exists()
        names = Tree(place, True, exclude if is_package else ["*", "!*/", "!*.py", *exclude]).files()
        yield from ((top / name, place / name) for name in names if is_package or not is_ignored_by_git(place / name))


def _imported_file(module: str) -> Iterator[tuple[Path, Path]]:
    top, *below = module.split(".")
    endings = importlib.machinery.SOURCE_SUFFIXES + importlib.machinery.EXTENSION_SUFFIXES
    for place in _places_of(top):
        if place.is_file() and not below:
            yield Path(place.name), place
        names = [Path(*below, "__init__.py"), *(Path("/".join(below) + ending) for ending in endings if below)]
        yield from ((top / name, place / name) for name in names if (place / name).is_file())


@functools.lru_cache(4096)
def _imports_in(source: bytes, package: tuple[str, ...]) -> list[str]:
    names: list[str] = []
    with contextlib.suppress(SyntaxError, ValueError):
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Import):
                names.extend(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                above = package[: len(package) - node.level + 1] if node.level else ()
                names.extend(".".join(filter(None, [*above, node.module, alias.name])) for alias in node.names)
    return names
