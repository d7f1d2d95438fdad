"""What the project's Python has installed: which package has a module or a program, and what that package needs.

The metadata is read once. It is read again when a package is installed, removed or replaced.
"""

import ast
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from ... import _credentials
from ..._own_files import name_for
from ..._packages import cache, installed, pure
from ..._packages.requirements import name_in
from .home import Home

CLIENT = "ciro-client"
_FORMAT = 1
# Extras that a program does not need when it runs.
_UNUSED_EXTRA = re.compile(r"dev|test|doc|lint|typ|check|quality|bench|example|build|release|all|full|complete|^ci$")
# A library may work with each of these large ones, but a program takes only one.
_FRAMEWORKS = {"torch", "tensorflow", "jax", "jaxlib", "flax"}
_NO_MODULES = ("setup", "conftest", "test", "tests", "docs", "examples")


class Package(NamedTuple):
    version: str
    # Where it came from, if not from an index or from conda.
    url: str
    # The directory of its source, if it was installed from one.
    source: str
    # For an editable one, the directories that have its modules.
    paths: list[str]
    # Such as numpy, or google.protobuf for a part of a namespace.
    modules: list[str]
    # The module of each of its programs; empty if that is no entry point.
    programs: dict[str, str]
    # The text of its entry_points.txt.
    entry_points: str
    # Its requirements without extras, with their markers.
    requires: list[str]
    # The names of the packages in its extras.
    optional: list[str]


class Installation:
    def __init__(self, home: Home) -> None:
        self.home = home
        self.stamp = name_for(_FORMAT, [found for path in home.path if (found := _metadata_in(path))])
        name = name_for("installation", home.prefix)
        stamp, packages = cache.load(name) or (None, {})
        if stamp != self.stamp:
            packages = {name: _describe(name, it) for name, it in self.distributions().items()}
            cache.store(name, [self.stamp, packages])
        self.packages = {name: Package(*it) for name, it in packages.items()}
        self.programs = {program: name for name, it in self.packages.items() for program in it.programs}
        self._by_module: dict[str, list[str]] = {}
        for name, package in self.packages.items():
            for module in package.modules:
                self._by_module.setdefault(module, []).append(name)
        self.top_modules = {module.partition(".")[0] for module in self._by_module}

    def distributions(self) -> dict[str, installed.Installed]:
        """It reads their metadata."""
        return installed.everything(self.home.path)

    def providers(self, module: str) -> list[str]:
        while module and module not in self._by_module:
            module = module.rpartition(".")[0]
        return self._by_module.get(module, [])

    def with_dependencies(self, names: Iterable[str]) -> set[str]:
        found, left = set[str](), list(names)
        while left:
            name = left.pop()
            if name in self.packages and name not in found:
                found.add(name)
                left += map(name_in, self.packages[name].requires)
        return found

    def companions(self, names: set[str]) -> set[str]:
        """What these packages load if it is installed: their plugins, and their extras, as pandas loads pyarrow."""
        found = {optional for name in names for optional in self.packages[name].optional}
        found -= self.with_dependencies([CLIENT])
        if names & _FRAMEWORKS:
            found -= _FRAMEWORKS
        hosts = {module for name in names for module in self.packages[name].modules}
        for name, package in self.packages.items():
            # As in pytest11, mlflow.app, and hydra_plugins.hydra_colorlog.
            places = re.findall(r"(?m)^\[(.*)\]", package.entry_points)
            places += [module for module in package.modules if "_plugins." in module]
            if any(re.split(r"[\d.]|_plugins", place)[0] in hosts for place in places):
                found.add(name)
        return found & self.packages.keys()

    def files_of(self, name: str) -> dict[str, Path]:
        package = self.packages[name]
        if not package.paths:
            return pure.files_of(self.distributions()[name].distribution)
        files = pure.files_of_modules([it.replace(".", "/") for it in package.modules], [*map(Path, package.paths)])
        # The source of an editable package may lie beside its author's keys.
        return {name: path for name, path in files.items() if path.suffix == ".py" or not _is_private(name, path)}


def _is_private(name: str, path: Path) -> bool:
    return _credentials.has_name(name) or _credentials.are_in_file(path)


def _metadata_in(directory: str) -> list[object]:
    try:
        with os.scandir(directory or ".") as entries:
            found = [it for it in entries if it.name.endswith((".dist-info", ".egg-info", ".pth"))]
            return [(it.path, it.inode(), it.stat().st_mtime_ns) for it in sorted(found, key=lambda it: it.name)]
    except OSError:
        return []


def _describe(name: str, package: installed.Installed) -> Package:
    distribution = package.distribution
    site = Path(str(distribution.locate_file(""))).absolute()
    files = [line.partition(",")[0] for line in (distribution.read_text("RECORD") or "").splitlines()]
    url, source = _origin_of(package)
    paths = _editable_paths(site, files, package.directory) if package.directory else []
    # `setup.py develop` and builds leave their metadata beside the source.
    if not url and not distribution.read_text("METADATA") and not installed.is_installed_path(site):
        url, source, paths = site.as_uri(), str(site), [site]
    declared = (distribution.read_text("top_level.txt") or "").split()
    modules = (declared or _modules_below(paths)) if paths else (_modules_among(files) or declared)
    points = distribution.entry_points
    programs = {Path(file).name.removesuffix(".exe"): "" for file in files if re.match(r"[./]*(bin|Scripts)/", file)}
    programs.update({point.name: point.module for point in points if point.group == "console_scripts"})
    requires, optional = _requirements_in(distribution.requires or [])
    # An index may have a stranger's package with the client's name.
    url = url or (site.as_uri() if name == CLIENT else "")
    text = distribution.read_text("entry_points.txt") or ""
    return Package(package.version, url, source, [*map(str, paths)], modules, programs, text, requires, optional)


def _origin_of(package: installed.Installed) -> tuple[str, str]:
    if installed.is_from_index(package):
        return "", ""
    origin = installed.origin_of(package.distribution)
    return origin["url"], installed.path_of(origin["url"]) if "dir_info" in origin else ""


def _editable_paths(site: Path, files: list[str], source: Path) -> list[Path]:
    """A .pth file names them, or else the finder that setuptools writes."""
    paths = list[Path]()
    for file in filter(Path.is_file, (site / it for it in files if it.endswith((".pth", "_finder.py")))):
        text = file.read_text("utf-8", "replace")
        if file.suffix == ".pth":
            paths += [site / line for line in text.splitlines() if line and os.path.isdir(site / line)]
        elif mapping := re.search(r"(?m)^MAPPING\b[^=]*= (\{.*\})$", text):
            paths += [Path(it).parent for module, it in ast.literal_eval(mapping[1]).items() if "." not in module]
    return list(dict.fromkeys(paths)) or [source / "src" if (source / "src").is_dir() else source]


def _modules_below(paths: list[Path]) -> list[str]:
    names = {file.stem for path in paths for file in path.glob("*.py")}
    names |= {file.parent.name for path in paths for file in path.glob("*/__init__.py")}
    return sorted(names.difference(_NO_MODULES))


def _modules_among(files: list[str]) -> list[str]:
    """The outermost regular package of each file, or else the file's own module."""
    packages = {file.removesuffix("/__init__.py") for file in files if file.endswith("/__init__.py")}
    modules = set()
    for file in files:
        if file.endswith((".py", ".so", ".pyd")):
            parts = file.split("/")
            depth = next((n for n in range(1, len(parts)) if "/".join(parts[:n]) in packages), len(parts))
            names = [*parts[: depth - 1], parts[depth - 1].partition(".")[0]]
            if all(map(str.isidentifier, names)):
                modules.add(".".join(names))
    return sorted(modules)


def _requirements_in(lines: list[str]) -> tuple[list[str], list[str]]:
    requires, optional = list[str](), set[str]()
    for line in lines:
        extra = re.search(r"""\bextra\s*==\s*['"]([^'"]*)""", line)
        if not extra:
            requires.append(line)
        elif not _UNUSED_EXTRA.search(extra[1]):
            optional.add(name_in(line))
    return requires, sorted(optional)
