"""Finds the project's own modules that a function needs: those that it names, and all that they import.

A module is the project's own if it belongs neither to Python nor to an installed distribution. A package goes whole,
by the rules for a project's directory. A file that git ignores goes only if it is imported, and is generated or
allowed. Nothing else that lies beside the script is sent.
"""

import ast
import contextlib
import dataclasses
import functools
import hashlib
import importlib.machinery
import importlib.util
import marshal
import shutil
import sys
import tempfile
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO

from ... import _ciroignore, _git
from ..._errors import CannotTravel, CiroError
from ..._file_cache import Stamp
from ..._ignore import Matcher
from ..._packages import installed
from ..._transport import log
from ..._tree import Tree, is_sent_as_module
from ..._uploads import seekable
from ..warned import Warned
from . import module_state
from .captured import Captured
from .sources import Source, read, spec_of
from .stand_ins import defining_modules

_NEVER = sys.stdlib_module_names | {"", "__main__", "ciro", "cloudpickle"}


@dataclasses.dataclass(frozen=True, eq=False)
class OwnModules:
    """The modules as they were at one moment. Their other files are read when they are packed."""

    # The path of each file, by its name in the archive.
    files: dict[Path, Path] = dataclasses.field(default_factory=dict)
    # The files among them that end in .py.
    sources: dict[Path, Source] = dataclasses.field(default_factory=dict)
    # All modules that those import.
    imports: set[str] = dataclasses.field(default_factory=set)

    @functools.cached_property
    def top_names(self) -> set[str]:
        return {name.parts[0].partition(".")[0] for name in self.files}

    def has(self, module: str) -> bool:
        return module.partition(".")[0] in self.top_names

    def directories(self) -> set[Path]:
        """The entries of `sys.path` that they come from."""
        return {path.parents[len(name.parts) - 1] for name, path in self.files.items()}

    def imported_definers(self) -> list[str]:
        """The modules that define remote functions, and that another of these modules imports."""
        imports = {
            module
            for name, source in self.sources.items()
            for imported in _imports_in(source.content, name.parent.parts)
            for module in (imported, imported.rpartition(".")[0])
            if module in defining_modules and module != source.module
        }
        return sorted(imports & {source.module for source in self.sources.values()})

    def aliases(self, used: Mapping[tuple[str, str], object]) -> list[list[str]]:
        """For each used global that one of these modules has too: its module and name, and those there."""
        loaded = [
            (it.module, vars(sys.modules[it.module]))
            for it in self.sources.values()
            if used and it.module in sys.modules
        ]
        places = {
            id(it): [module, name]
            for module, names in loaded
            if module not in defining_modules
            for name, it in list(names.items())
        }
        return [[*key, *places[id(value)]] for key, value in used.items() if id(value) in places]

    def is_reloaded(self) -> bool:
        return any(spec_of(source.module) is not source.spec for source in self.sources.values())

    def is_like(self, other: "OwnModules") -> bool:
        return (self.files, self.sources, self.imports) == (other.files, other.sources, other.imports)

    def stamp(self) -> Stamp:
        """Changes with the archive. Blocks."""
        texts = tuple(hashlib.sha256(it.content).digest() for _, it in sorted(self.sources.items()))
        others = sorted(path for name, path in self.files.items() if name.suffix != ".py")
        return Stamp.of(others, (sorted(self.files), texts))

    def pack(self) -> IO[bytes]:
        """Blocks."""
        with tempfile.TemporaryDirectory() as directory:
            for name, path in self.files.items():
                Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
                if name.suffix == ".py":
                    _write_source(Path(directory, name), name, path, self.sources[name].content)
                else:
                    shutil.copy(path, Path(directory, name))
            installed.write_metadata(list(self.files.values()), Path(directory))
            return seekable(Tree(Path(directory), False, [], is_checked=False))


def collect(used: Iterable[str], exclude: Sequence[str]) -> OwnModules:
    """Blocks."""
    own, left = OwnModules(), [name for name in used if name not in defining_modules or "." in name]
    while left:
        module = left.pop()
        if module in own.imports or module.partition(".")[0] in _NEVER:
            continue
        own.imports.add(module)
        left.append(module.rpartition(".")[0])
        for name, path in _files_of(module, exclude, own.files):
            own.files[name] = path
            if name.suffix == ".py":
                source = own.sources[name] = read(_module_of(name), path)
                left.extend(_imports_in(source.content, name.parent.parts))
    return own


def refuse_changes(own: OwnModules, captured: Captured, warned: Warned) -> None:
    """Raises an error if the loaded modules differ from those that a worker imports. Blocks."""
    for module in (source.module for source in own.sources.values() if source.is_edited):
        text = f"the file of {module} was edited after its import, and workers would get the new text"
        raise CannotTravel(f"{text}: use importlib.reload({module}), or restart")
    texts = {it.module: it.content for it in own.sources.values() if it.spec}
    sent = {name.strip("<'>") for name in captured.places}
    changed = module_state.changed(texts, ["__main__", *defining_modules], sent) if texts else []
    # A private variable is usually a cache, which a worker fills again.
    private = [name for name in changed if name.rpartition(".")[2].startswith("_")]
    if public := [name for name in changed if name not in private]:
        changes = " and ".join(f"{name} was changed" for name in public)
        raise CannotTravel(
            f"{changes} after the import, and workers import your modules again. Leave it as it is here: pass the "
            "value as an argument, or set it in the function. For a cache, use @functools.cache"
        )
    for name in private:
        text = f"{name} was changed after its import, and workers import its module again"
        warned.once(name, f"{text}: unless it is a cache, pass the value as an argument")


def _module_of(name: Path) -> str:
    return ".".join(name.with_suffix("").parts).removesuffix(".__init__")


def _write_source(to: Path, name: Path, path: Path, content: bytes) -> None:
    to.write_bytes(content)
    with contextlib.suppress(FileNotFoundError):
        shutil.copymode(path, to)
    # Before Python 3.11, the bytecode of a set differs from process to process.
    if sys.version_info >= (3, 11):
        _add_bytecode(to, name.as_posix())


def _add_bytecode(path: Path, name: str) -> None:
    """Workers cannot write to the modules, so each job would compile them again. The format is that of PEP 552."""
    source, compiled = (
        path.read_bytes(),
        path.parent / "__pycache__" / f"{path.stem}.{sys.implementation.cache_tag}.pyc",
    )
    with contextlib.suppress(SyntaxError, ValueError, RecursionError):
        # Later versions of marshal depend on reference counts, and so give other bytes in another process.
        # From Python 3.14 on, this version cannot store a constant slice. A module with one is sent without bytecode.
        code = marshal.dumps(compile(source, name, "exec", dont_inherit=True, optimize=0), 2)
        compiled.parent.mkdir(exist_ok=True)
        compiled.write_bytes(importlib.util.MAGIC_NUMBER + b"\1\0\0\0" + importlib.util.source_hash(source) + code)


def _files_of(module: str, exclude: Sequence[str], known: Container[Path]) -> Iterator[tuple[Path, Path]]:
    found = [*_package_files(module, exclude)] if "." not in module else []
    for name, path in [*found, *_imported_file(module)]:
        if name in known or not is_sent_as_module(path, _root_of(name, path), exclude):
            continue
        if (name, path) not in found and _git.ignores(path):
            _check_ignored(name, path, exclude)
        yield name, path


def _check_ignored(name: Path, path: Path, exclude: Sequence[str]) -> None:
    """Such a module often has settings with passwords. That says nothing if git ignores the whole project."""
    real = path.parent.resolve() / path.name
    patterns = [it for above in reversed(real.parents) for it in _ciroignore.patterns_in(above)]
    patterns += _ciroignore.parse_exclude(exclude, _root_of(name, path).resolve())
    if Matcher(patterns).deciding(real.as_posix(), False):
        return
    is_generated = path.suffix != ".py" or path.stem.endswith(("_version", "_pb2", "_pb2_grpc"))
    if not is_generated and not _git.ignores(path.parents[len(name.parts) - 1]):
        detail = f"{path} is imported, but git ignores it, so it may have secrets that workers could read"
        hint = f"Add the line !{path.name} to {path.parent / '.ciroignore'} to send it, or {path.name} to leave it out."
        raise CiroError("ignored_module", detail, hint)
    log.warning("%s is sent although git ignores it, because it is imported; .ciroignore keeps it here", path)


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
        names = Tree(place, True, exclude if is_package else ["*", "!*/", "!*.py", *exclude], is_checked=False).files()
        ignored = set() if is_package else _git.ignored_among(place, names)
        yield from ((top / name, place / name) for name in names if name not in ignored)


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
