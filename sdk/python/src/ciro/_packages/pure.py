"""Copies an installed package that is pure Python, in the layout of `pip install --target`.

Invariant: nothing that was compiled for this machine is copied, and neither is the place that the package came from.
"""

import csv
import importlib.metadata
import shutil
from collections.abc import Iterable
from pathlib import Path

from . import installed
from .indexes import without_credentials

_EXTENSIONS = (".so", ".pyd")
# How programs and libraries start on Linux, macOS and Windows.
_MACHINE_CODE = (b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe", b"MZ\x90\x00")


class Compiled(Exception):
    """Has the name of a file that runs only on this machine."""


def copy(package: installed.Installed, name: str, files: dict[str, Path], tree: Path) -> None:
    """`files` has the package's files by their paths in `tree`."""
    distribution = package.distribution
    if file := compiled_among(package, files):
        raise Compiled(file)
    for relative, path in files.items():
        (tree / relative).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, tree / relative)
    metadata = distribution.read_text("METADATA") or distribution.read_text("PKG-INFO") or ""
    write_metadata(name, package.version, metadata, distribution.read_text("entry_points.txt") or "", tree)


def compiled_among(package: installed.Installed, files: dict[str, Path]) -> str | None:
    is_for_any_platform = "-none-any" in (package.distribution.read_text("WHEEL") or "")
    for relative, path in files.items():
        if path.suffix in _EXTENSIONS or (not is_for_any_platform and _is_machine_code(path)):
            return relative
    return None


def files_of(distribution: importlib.metadata.Distribution) -> dict[str, Path]:
    """Without the metadata, and without the programs of entry points, which name this machine's Python."""
    site = Path(str(distribution.locate_file("")))
    record = distribution.read_text("RECORD")
    if not record:
        return files_of_modules((distribution.read_text("top_level.txt") or "").split(), [site])
    launchers = {point.name for point in distribution.entry_points}
    files = {}
    for row in filter(None, csv.reader(record.splitlines())):
        path = site / row[0]
        if not path.is_file() or path.suffix == ".pyc" or row[0].partition("/")[0].endswith(".dist-info"):
            continue
        if path.parent.name in ("bin", "Scripts") and row[0].startswith(("..", "bin/", "Scripts/")):
            if path.name.removesuffix(".exe") not in launchers:
                files[f"bin/{path.name}"] = path
        elif not row[0].startswith(("..", "/")):
            files[row[0]] = path
    return files


def files_of_modules(modules: Iterable[str], directories: list[Path]) -> dict[str, Path]:
    """Hidden files are left out, since a source directory may have a `.env`."""
    files = {}
    for module in modules:
        for directory in directories:
            for path in [*directory.glob(f"{module}.*"), *sorted(directory.glob(f"{module}/**/*"))]:
                relative = path.relative_to(directory)
                if path.is_file() and not any(part.startswith((".", "__pycache__")) for part in relative.parts):
                    files[relative.as_posix()] = path
    return files


def write_metadata(name: str, version: str, metadata: str, entry_points: str, tree: Path) -> None:
    info = tree / f"{name.replace('-', '_')}-{version}.dist-info"
    info.mkdir(parents=True, exist_ok=True)
    (info / "METADATA").write_bytes(without_credentials(metadata).encode())
    (info / "entry_points.txt").write_bytes(entry_points.encode())
    for point in importlib.metadata.PathDistribution(info).entry_points:
        if point.group in ("console_scripts", "gui_scripts"):
            _write_launcher(point, tree)


def _write_launcher(point: importlib.metadata.EntryPoint, tree: Path) -> None:
    script = f"#!/usr/bin/env python3\nimport sys\nimport {point.module} as own\n"
    # The children of multiprocessing import the script again.
    script += f"if __name__ == '__main__':\n    sys.exit(own.{point.attr}())\n"
    (tree / "bin").mkdir(exist_ok=True)
    (tree / "bin" / point.name).write_bytes(script.encode())
    (tree / "bin" / point.name).chmod(0o755)


def _is_machine_code(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(4) in _MACHINE_CODE
