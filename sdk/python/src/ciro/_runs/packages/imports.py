"""Finds the installed packages that a command uses, by following it through the project's scripts and modules.

Where the code does not show what it loads, all code below the command's directory counts. A package too many costs an
upload, but a package too few costs the run.
"""

import posixpath
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from . import mentions
from .installation import CLIENT, Installation

_SCRIPTS = (".py", ".sh", ".bash", ".ipynb", ".mk", "Makefile", "makefile")
_TEST_RUNNERS = ("pytest", "py.test", "unittest")
# A dotted name with such an end is the name of a file.
_FILE_NAME = re.compile(r".*\.(py|sh|txt|lock|toml|ya?ml|json|log|csv|md|cfg|ini|pt|pth|pkl|png|com|org|io|ai)")
# What a package uses without requiring it.
_UNDECLARED = {"torch": ["numpy", "setuptools"]}


class Used(NamedTuple):
    # The packages that the command names or that its code imports.
    certain: set[str]
    # Those that it may load by name.
    possible: set[str]
    # The modules that it cannot start without, and that are not installed.
    missing: set[str]


def used_by(
    command: Sequence[str], root: Path, start: str, files: set[str], paths: list[str], here: Installation
) -> Used:
    """`start` is the command's directory, and `paths` are on its path. They and `files` are relative to `root`."""
    reader = mentions.Reader(root)
    used = _Search(reader, start, files, paths, here).run(command)
    reader.remember()
    return used


class _Search:
    def __init__(
        self, reader: mentions.Reader, start: str, files: set[str], paths: list[str], here: Installation
    ) -> None:
        self._reader, self._start, self._files, self._here = reader, start, files, here
        # The directories whose modules win over installed ones.
        self._path = list(paths)
        self._used = Used(set(), set(), set())
        self._seen, self._left = set[str](), list[str]()
        self._followed = set[tuple[str, str]]()
        self._loads_by_name = False
        # Whether the files that are read now are certain to run.
        self._is_certain = True
        # The files by their names, and the directories that have a module or a directory of each name.
        self._named, self._homes = dict[str, list[str]](), dict[str, set[str]]()
        for file in sorted(files):
            self._named.setdefault(posixpath.basename(file), []).append(file)
            if file.endswith(".py"):
                self._add_home(file.removesuffix(".py"))

    def _add_home(self, module: str) -> None:
        while module:
            module, _, name = module.rpartition("/")
            self._homes.setdefault(name, set()).add(module or ".")

    def run(self, command: Sequence[str]) -> Used:
        line = " ".join(f"'{it}'" if "import " in it else it for it in command).replace("#", " ")
        named = mentions.in_shell(line)
        if "-m" in command or "-c" in command:
            self._path.append(self._start)
        programs = [_join(self._start, it) for it in command[:1]]
        self._add_files([it for it in programs if it in self._files])
        self._follow(named, self._start)
        if "make" in named.words:
            self._add_files([it for name in ("Makefile", "makefile") for it in self._find_files(name, self._start)])
        self._read_left()
        runs_tests = any(word in _TEST_RUNNERS for word in named.words)
        is_known = "-c" in command or any(it.endswith(".py") for it in self._seen)
        self._guess(runs_tests or not is_known)
        self._used.possible.discard(CLIENT)
        return self._used

    def _guess(self, takes_all: bool) -> None:
        self._is_certain = False
        # A module may load its siblings, also if the command starts elsewhere.
        tops = {file.partition("/")[0] for file in self._seen if f"{file.partition('/')[0]}/__init__.py" in self._seen}
        below = ("",) if self._start == "." else tuple(f"{it}/" for it in [self._start, "conf", "configs", *tops])
        near = sorted(file for file in self._files if file.startswith(below) and "/." not in f"/{file}")
        self._add_files([it for it in near if it.endswith(mentions.CONFIGURATIONS) and it != "pyproject.toml"])
        self._read_left()
        if takes_all or self._loads_by_name:
            self._add_files([it for it in near if it.endswith(".py") and (takes_all or not _is_for_developers(it))])
            self._read_left()

    def _add_files(self, files: list[str]) -> None:
        self._left += [file for file in files if file not in self._seen]
        self._seen.update(files)

    def _read_left(self) -> None:
        while self._left:
            file = self._left.pop()
            self._follow(self._reader.read(file), posixpath.dirname(file) or ".")

    def _follow(self, found: mentions.Mentions, directory: str) -> None:
        self._loads_by_name |= found.loads_by_name
        for word in found.words:
            self._follow_word(word, directory)
        for module in found.imports:
            self._follow_import(module, directory, self._is_certain)
        for name in found.names:
            if not _FILE_NAME.fullmatch(name):
                self._follow_import(name, directory, False)
        if self._is_certain:
            known = (sys.stdlib_module_names, self._homes, self._here.top_modules)
            self._used.missing.update(it for it in found.required if not any(it in names for names in known))

    def _follow_word(self, word: str, directory: str) -> None:
        if word.endswith(_SCRIPTS):
            scripts = self._find_files(word, directory)
            self._add_files(scripts)
            if self._is_certain:
                self._path += [posixpath.dirname(it) or "." for it in scripts if it.endswith(".py")]
        elif (name := self._here.programs.get(word)) and name != CLIENT:
            self._add_packages([name], self._is_certain)
            self._follow_import(self._here.packages[name].programs[word], directory, self._is_certain)

    def _find_files(self, word: str, directory: str) -> list[str]:
        """A script may change its directory, or put a variable before a path."""
        exact = [it for it in (_join(self._start, word), _join(directory, word)) if it in self._files]
        return exact[:1] or self._named.get(posixpath.basename(word), [])

    def _follow_import(self, module: str, directory: str, is_certain: bool) -> None:
        top = module.partition(".")[0]
        if top in sys.stdlib_module_names or (not is_certain and (module, directory) in self._followed):
            return
        self._followed.add((module, directory))
        if module.startswith("."):
            name = module.lstrip(".")
            self._add_module(_join(directory, "../" * (len(module) - len(name) - 1)), "__init__", name)
            return
        homes = self._homes.get(top, set())
        # A directory without `__init__.py`, such as `wandb` or `datasets`, loses against an installed package.
        own = [it for it in self._path if it in homes and self._is_regular(_join(it, top))] if homes else []
        providers = [] if own else self._here.providers(module)
        self._add_packages(providers, is_certain)
        if providers:
            # As torch.utils.tensorboard needs tensorboard.
            inner = [it for part in module.split(".")[1:] for it in self._here.providers(part) if it == part]
            self._add_packages(inner, False)
        # The code may extend `sys.path`.
        near = [it for it in (directory, self._start, ".", *self._path) if it in homes]
        for home in own or near or ([] if providers else sorted(homes)):
            self._add_module(home, module)

    def _is_regular(self, module: str) -> bool:
        return f"{module}.py" in self._files or f"{module}/__init__.py" in self._files

    def _add_module(self, home: str, *modules: str) -> None:
        for module in modules:
            path = "" if home == "." else f"{home}/"
            for part in module.split("."):
                self._add_files([it for it in (f"{path}{part}.py", f"{path}{part}/__init__.py") if it in self._files])
                path += f"{part}/"

    def _add_packages(self, names: list[str], is_certain: bool) -> None:
        for name in names:
            (self._used.certain if is_certain else self._used.possible).add(name)
            self._used.possible.update(it for it in _UNDECLARED.get(name, []) if it in self._here.packages)


def _join(directory: str, path: str) -> str:
    return posixpath.normpath(posixpath.join(directory, path))


def _is_for_developers(file: str) -> bool:
    return bool(re.search(r"(^|/)(tests?/|docs/|test_[^/]*$|(setup|conftest|noxfile)\.py$)", file))
