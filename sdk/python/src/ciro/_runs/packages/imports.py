"""Finds the installed packages that a command uses, by following it through the project's scripts and modules.

Where the code does not show what it loads, all code below the command's directory counts. A package too many costs an
upload, but a package too few costs the run.
"""

import posixpath
import re
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from . import mentions
from .home import PYTHON
from .installation import CLIENT, Installation

_SCRIPTS = (".py", ".sh", ".bash", ".ipynb", ".mk", "Makefile", "makefile")
_TEST_RUNNERS = ("pytest", "py.test", "unittest")
# A dotted name with such an end is the name of a file.
_FILE_NAME = re.compile(r".*\.(py|sh|txt|lock|toml|ya?ml|json|log|csv|md|cfg|ini|pt|pth|pkl|png|com|org|io|ai)")
# What a package uses without requiring it.
_UNDECLARED = {"torch": ["numpy", "setuptools"], "jupyter-client": ["ipykernel"], "nbconvert": ["ipykernel"]}
# Other libraries have adapters for these, such as torch.utils.tensorboard and WandbLogger.
_ADAPTED = re.compile("tensorboard|wandb|mlflow|onnx")


class Used(NamedTuple):
    # The packages that the command names, or that its code imports under no condition.
    certain: set[str]
    # Also those that it imports under a condition.
    imported: set[str]
    # Also those that it may load by name.
    possible: set[str]
    # The modules that it cannot start without, and that are not installed.
    missing: set[str]
    # Whether it certainly starts Python.
    has_python: bool
    # The scripts, modules and configurations that it may run or load.
    files: set[str]


def used_by(
    command: Sequence[str], root: Path, cwd: Path, files: set[str], paths: list[str], here: Installation
) -> Used:
    """`paths` are on the command's path. They and `files` are relative to `root`."""
    reader = mentions.Reader(root)
    used = _Search(reader, cwd.relative_to(root).as_posix(), files, paths, here).run(command)
    reader.remember()
    return used


class _Search:
    def __init__(
        self, reader: mentions.Reader, start: str, files: set[str], paths: list[str], here: Installation
    ) -> None:
        self._reader, self._start, self._files, self._here = reader, start, files, here
        # The directories whose modules win over installed ones.
        self._path = list(paths)
        # The directories of the scripts that run. Their modules win for the files below them.
        self._script_homes = set[str]()
        self._packages = set[str]()
        self._seen, self._left = set[str](), list[str]()
        # What the files that were read mention, each with its directory.
        self._found = list[tuple[mentions.Mentions, str]]()
        self._followed = set[tuple[str, str]]()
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
        self._add_files([_join(self._start, it) for it in command[:1]])
        if "make" in named.words:
            self._add_files([it for name in ("Makefile", "makefile") for it in self._find_files(name, self._start)])
        missing = self._follow_certain(named)
        certain = set(self._packages)
        words = (word for found, _ in self._found for word in found.words)
        has_python = bool(certain) or any(PYTHON.fullmatch(word) or word.endswith(".py") for word in words)
        self._follow_all(lambda found: [*found.required, *found.optional])
        imported = set(self._packages)
        is_known = "-c" in command or any(it.endswith(".py") for it in self._seen)
        self._guess(not is_known or any(word in _TEST_RUNNERS for word in named.words))
        undeclared = {it for name in self._packages for it in _UNDECLARED.get(name, []) if it in self._here.packages}
        possible = (self._packages | undeclared) - {CLIENT} | imported
        return Used(certain, imported, possible, missing, has_python, self._used_files(command))

    def _used_files(self, command: Sequence[str]) -> set[str]:
        """Tests and documentation count only if the command is about them."""
        words = {word for found, _ in self._found for word in found.words} | set(command)
        is_about_them = not words.isdisjoint(_TEST_RUNNERS) or any(map(_is_for_developers, command))
        return {file for file in self._seen if is_about_them or not _is_for_developers(file)}

    def _follow_certain(self, command: mentions.Mentions) -> set[str]:
        """Follows the commands, and the imports without a condition. Returns the modules that are missing."""
        self._found.append((command, self._start))
        self._follow(command.required, command.words, self._start)
        required = set[str]()
        while self._left:
            file = self._left.pop()
            found, directory = self._read(file)
            is_python = file.endswith(".py")
            self._follow(found.required, [] if is_python else found.words, directory)
            required.update(it.partition(".")[0] for it in found.required if is_python)
        return required.difference([""], sys.stdlib_module_names, self._homes, self._here.top_modules)

    def _follow_all(self, modules_in: Callable[[mentions.Mentions], list[str]]) -> None:
        """Goes through the files that were read, and through those that they lead to."""
        left = list(self._found)
        while left or self._left:
            found, directory = left.pop() if left else self._read(self._left.pop())
            self._follow(modules_in(found), found.words, directory)

    def _guess(self, takes_all: bool) -> None:
        # A module may load its siblings, also if the command starts elsewhere.
        tops = {file.partition("/")[0] for file in self._seen}
        tops = {top for top in tops if f"{top}/__init__.py" in self._files}
        below = ("",) if self._start == "." else tuple(f"{it}/" for it in [self._start, "conf", "configs", *tops])
        near = sorted(file for file in self._files if file.startswith(below) and "/." not in f"/{file}")
        self._add_files([it for it in near if it.endswith(mentions.CONFIGURATIONS) and it != "pyproject.toml"])
        self._follow_all(_all_modules_in)
        if takes_all or any(found.loads_by_name for found, _ in self._found):
            self._add_files([it for it in near if it.endswith(".py") and (takes_all or not _is_for_developers(it))])
            self._follow_all(_all_modules_in)

    def _add_files(self, files: list[str]) -> None:
        for file in files:
            if file in self._files and file not in self._seen:
                self._seen.add(file)
                self._left.append(file)

    def _read(self, file: str) -> tuple[mentions.Mentions, str]:
        self._found.append((self._reader.read(file), posixpath.dirname(file) or "."))
        return self._found[-1]

    def _follow(self, modules: list[str], words: list[str], directory: str) -> None:
        for word in words:
            self._follow_word(word, directory)
        for module in modules:
            if (module, directory) not in self._followed:
                self._followed.add((module, directory))
                self._follow_import(module, directory)

    def _follow_word(self, word: str, directory: str) -> None:
        if word.endswith(_SCRIPTS):
            scripts = self._find_files(word, directory)
            self._add_files(scripts)
            homes = [posixpath.dirname(it) or "." for it in scripts if it.endswith(".py")]
            self._script_homes.update(homes if len(homes) == 1 else [])
        elif (name := self._here.programs.get(word)) and name != CLIENT:
            self._packages.add(name)
            self._follow_import(self._here.packages[name].programs[word], directory)

    def _find_files(self, word: str, directory: str) -> list[str]:
        """A script may change its directory, or put a variable before a path."""
        exact = [it for it in (_join(self._start, word), _join(directory, word)) if it in self._files]
        return exact[:1] or self._named.get(posixpath.basename(word), [])

    def _follow_import(self, module: str, directory: str) -> None:
        if module.startswith("."):
            name = module.lstrip(".")
            package = _join(directory, "../" * (len(module) - len(name) - 1))
            self._add_module(package, "__init__")
            self._add_module(package, name)
            return
        top = module.partition(".")[0]
        homes = self._homes.get(top, set())
        path = [it for it in self._script_homes if it == "." or f"{directory}/".startswith(f"{it}/")] if homes else []
        # A directory without `__init__.py`, such as `wandb` or `datasets`, loses against an installed package.
        own = [it for it in [*path, *self._path] if it in homes and self._is_regular(_join(it, top))]
        if not own and top in sys.stdlib_module_names:
            return
        providers = [] if own else self._here.providers(module)
        self._packages.update(providers)
        for adapted in _ADAPTED.findall(module.lower()) if providers else []:
            self._packages.update(self._here.providers(adapted))
        # The code may extend `sys.path`.
        near = [it for it in (directory, self._start, ".", *self._script_homes, *self._path) if it in homes]
        for home in own or near or ([] if providers else sorted(homes)):
            self._add_module(home, module)

    def _is_regular(self, module: str) -> bool:
        return f"{module}.py" in self._files or f"{module}/__init__.py" in self._files

    def _add_module(self, home: str, module: str) -> None:
        path = "" if home == "." else f"{home}/"
        for part in module.split("."):
            self._add_files([f"{path}{part}.py", f"{path}{part}/__init__.py"])
            path += f"{part}/"


def _all_modules_in(found: mentions.Mentions) -> list[str]:
    return [*found.required, *found.optional, *(it for it in found.names if not _FILE_NAME.fullmatch(it))]


def _join(directory: str, path: str) -> str:
    return posixpath.normpath(posixpath.join(directory, path))


def _is_for_developers(file: str) -> bool:
    return bool(re.search(r"(^|/)(tests?/|docs/|test_[^/]*$|(setup|conftest|noxfile)\.py$)", file))
