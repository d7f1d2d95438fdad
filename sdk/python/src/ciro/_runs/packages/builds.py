"""The project's own packages that have compiled code. A worker builds them, and this machine cannot."""

import re
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from ... import _text
from ..._errors import CiroError
from ..._own_files import name_for
from ..on_worker._ciro_run.plan import Build
from .installation import Installation

_COMPILES = {
    "setup.py": re.compile(r"ext_modules|cythonize|rust_extensions|cffi_modules|skbuild"),
    "pyproject.toml": re.compile(r"ext-modules|build-backend\s*=\s*.(maturin|scikit_build_core|mesonpy)"),
}
_RENAMES = re.compile(r"""package[-_]dir\W*\{\s*["']?([\w.]+)["']?\s*[:=]\s*["'](?!(src/|\./)?\1/?["'])""")
_HAS_SCRIPTS = re.compile(r"\bscripts\s*=\s*\[")
# An editable package has these from its source, or does not need them.
_NOT_BUILT = (".py", ".ipynb", ".md", ".rst", ".sh", ".yaml", ".yml", ".json", ".csv")
_MANIFESTS = ("setup.py", "setup.cfg", "pyproject.toml", "requirements.txt")
_OF_BUILD_TOOLS = ("CMakeLists.txt", "Makefile", "meson.build", "Cargo.toml", "Cargo.lock")
_COMPILED = ".c .cc .cpp .cxx .cu .cuh .h .hh .hpp .inc .inl .i .pyx .pxd .pxi .rs .f .f90 .F90 .cmake".split()


def is_compiled(directory: Path) -> bool:
    return any(
        (directory / name).is_file() and sign.search(_text.searchable(directory / name))
        for name, sign in _COMPILES.items()
    )


def is_needed(directory: Path, workers_build: bool) -> bool:
    """Only an installation gives a package its scripts, or another name than its directory has."""
    manifests = (directory / name for name in ("setup.py", "pyproject.toml"))
    text = "\n".join(_text.searchable(path) for path in manifests if workers_build and path.is_file())
    return bool(_RENAMES.search(text) or _HAS_SCRIPTS.search(text)) or is_compiled(directory)


def build_of(directory: Path, root: Path, cwd: Path, sources: Sequence[Path], here: Installation) -> Build:
    """It is editable if it is that here. Otherwise it is if the command would find its source first."""
    package = next((it for it in here.packages.values() if it.source and Path(it.source) == directory), None)
    is_editable = bool(package.paths) if package else cwd.is_relative_to(directory)
    return {
        "directory": directory.relative_to(root).as_posix(),
        "is_editable": is_editable,
        "version": package.version if package else "0",
        "stamp": stamp_of(directory, sources, is_editable),
    }


def stamp_of(directory: Path, sources: Sequence[Path], is_editable: bool) -> str:
    """Changes with each file that may go into the installed package. Compiled code may lie anywhere in the project."""
    files = [path for path in sources if path.is_relative_to(directory)]
    if is_editable and is_compiled(directory):
        named = _named_by_build(files)
        files = [path for path in files if path.suffix not in _NOT_BUILT or named(path)]
    elif is_editable:
        listed = "\n".join(_text.searchable(path) for path in files if path.name in _MANIFESTS)
        files = [path for path in files if path.name in _MANIFESTS or path.name in listed]
    if is_compiled(directory):
        files += [path for path in sources if path.suffix in _COMPILED or path.name in _OF_BUILD_TOOLS]
    about = {str(path): path.stat() for path in files}
    return name_for({path: [it.st_size, it.st_mtime_ns] for path, it in about.items()})


def _named_by_build(files: Sequence[Path]) -> Callable[[Path], bool]:
    """A build may run a script, or compile modules that a pattern names."""
    text = "\n".join(_text.searchable(path) for path in files if path.name in (*_MANIFESTS, *_OF_BUILD_TOOLS))
    words = {"setup", *re.findall(r"\w+", text)}
    return lambda path: path.stem in words or f"*{path.suffix}" in text


def check_sent(directories: Collection[Path], root: Path, sources: Sequence[Path]) -> None:
    """For workers that build nothing. A client on Linux may send the modules that it has compiled in place."""
    for directory in directories:
        if not any(path.suffix == ".so" and path.is_relative_to(directory) for path in sources):
            name = directory.relative_to(root.parent).as_posix()
            hint = (
                "A worker builds it in a sandbox or a container with a network, without --send-packages. "
                "Otherwise name a wheel that you have built on Linux with `pip wheel`."
            )
            raise CiroError("packages", f"the package in {name} has compiled code, and would have to be built", hint)
