"""Selects a run's packages: those of a file, and the installed ones that the command uses beside them.

Invariant: no index is asked for a package that was installed from a URL or a directory. Its files are copied.
"""

import copy
import re
from pathlib import Path
from typing import NamedTuple

from ..._errors import CiroError
from ..._packages import pure
from ..._packages.indexes import Uv, UvFailed, advice_on, without_credentials
from ..._packages.locks import Entry, Target
from ..._packages.requirements import Requirements, is_plain, name_in
from ..._packages.resolver import Choice, Resolver, TorchWish
from . import reach
from .imports import Used
from .installation import Installation

_NOT_IN_INDEX = re.compile(r"([\w.-]+)\s+was\s+not\s+found\s+in\s+the")


class Selection(NamedTuple):
    # The lines of the file, with those of the added packages.
    wanted: Requirements
    choice: Choice
    # The installed packages whose files are copied.
    copied: set[str]
    # Those that no index is asked for: the copied ones, and the project's own.
    provided: set[str]
    # The used packages that the file lacks.
    added: list[str]
    # The packages in the project that the lock names.
    directories: list[Path]


class Selector:
    """It writes its files into `draft`. No index is asked for the names in `own`: the project or conda has them."""

    def __init__(
        self, here: Installation, own: set[str], uv: Uv, target: Target, draft: Path, root: Path, workers_build: bool
    ) -> None:
        self._here = here
        self._own = own
        self._uv = uv
        self._target = target
        self._draft = draft
        self._root = root
        self._workers_build = workers_build

    def resolver(self, wanted: Requirements, provided: set[str]) -> Resolver:
        return Resolver(wanted, self._uv, self._target, self._draft, self._here.distributions(), provided)

    def with_torch(self, selection: Selection, torch: TorchWish) -> Selection:
        return self._locked(selection.wanted, selection.copied, selection.added, torch)

    def of_file(self, wanted: Requirements) -> Selection:
        """As with pip, a package from a directory or from git satisfies a line that has its name."""
        plain = {name_in(line): line.partition("==")[2] for line in wanted.lines if is_plain(line)}
        known = {name: self._here.packages[name] for name in plain if name in self._here.packages}
        direct = {name for name, it in known.items() if it.url and plain[name] in ("", it.version)}
        return self._resolve(wanted, set(), direct - self._own, [])

    def with_used(self, declared: Selection, used: Used) -> Selection:
        """A package that the code may never load is left out if workers cannot get it."""
        present = declared.choice.lock.keys() | declared.provided
        certain = {name for name in used.certain if not self._is_present(name, present)}
        possible = {name for name in used.possible if not self._is_present(name, present)} - certain
        notes = list[str]()
        while certain or possible:
            added = certain | possible
            direct = {it for it in self._here.with_dependencies(added) - present if self._is_direct(it)}
            try:
                selection = self._resolve(declared.wanted, added, direct | declared.copied, sorted(added))
            except UvFailed as error:
                culprits = self._culprits(error, certain, possible)
                if not culprits:
                    raise
                possible -= culprits
                names = ", ".join(sorted(culprits))
                notes.append(f"workers do not get {names}, which the code may load: {error.summary()}")
                continue
            selection.choice.notes.extend(notes)
            return selection
        declared.choice.notes.extend(notes)
        return declared

    def _is_present(self, name: str, present: set[str]) -> bool:
        """Two packages may have the same module, as opencv-python and opencv-python-headless do."""
        modules = self._here.packages[name].modules
        is_replaced = bool(modules) and all(present.intersection(self._here.providers(it)) for it in modules)
        return name in present or is_replaced

    def _is_direct(self, name: str) -> bool:
        return bool(self._here.packages[name].url)

    def _culprits(self, error: UvFailed, certain: set[str], possible: set[str]) -> set[str]:
        if error.is_of_the_network():
            return set()
        named = set(re.findall(r"\w[\w.-]*", str(error))) - self._here.with_dependencies(certain)
        return {name for name in possible if named & self._here.with_dependencies([name])}

    def _resolve(self, base: Requirements, names: set[str], direct: set[str], added: list[str]) -> Selection:
        while True:
            wanted = copy.copy(base)
            wheels = {name for name in direct if self._is_compiled_wheel(name)}
            copied = direct - wheels
            lines = [
                *sorted(names - copied - wheels),
                *(f"{it} @ {self._here.packages[it].url}" for it in sorted(wheels)),
            ]
            lines += [line for name in sorted(copied) for line in self._here.packages[name].requires]
            wanted.lines = [*base.lines, *lines]
            try:
                return self._locked(wanted, copied, added, None)
            except UvFailed as error:
                # conda or the system may have installed a package that no index has.
                unlisted = set(_NOT_IN_INDEX.findall(str(error))) & self._here.with_dependencies(names) - copied
                if not unlisted:
                    raise
                direct = direct | unlisted

    def _locked(self, wanted: Requirements, copied: set[str], added: list[str], torch: TorchWish | None) -> Selection:
        """A directory leaves the lock if it is in the project, or if its package is installed here."""
        for name in sorted(copied):
            self._check_pure(name)
        resolver = self.resolver(wanted, copied | self._own)
        choice = resolver.resolve(self._is_built_elsewhere, torch) if wanted else Choice({}, False, {}, [])
        taken = {name: _directory_of(entry) for name, entry in choice.lock.items() if self._is_taken_as_it_is(entry)}
        inside = {name: path for name, path in taken.items() if path.is_relative_to(self._root)}
        for name in taken:
            del choice.lock[name]
            if name not in inside:
                self._check_pure(name)
        copied = copied | (taken.keys() - inside)
        return Selection(wanted, choice, copied, {*copied, *self._own, *inside}, added, [*inside.values()])

    def _is_built_elsewhere(self, entry: Entry) -> bool:
        return self._is_taken_as_it_is(entry) or (self._workers_build and reach.is_public(entry))

    def _is_taken_as_it_is(self, entry: Entry) -> bool:
        if "directory" not in entry:
            return False
        package = self._here.packages.get(entry["name"])
        is_installed = package is not None and Path(package.source).resolve() == _directory_of(entry).resolve()
        return is_installed or _directory_of(entry).is_relative_to(self._root)

    def _is_compiled_wheel(self, name: str) -> bool:
        url = self._here.packages[name].url
        return url.endswith(".whl") and not url.endswith("-none-any.whl")

    def _check_pure(self, name: str) -> None:
        if file := pure.compiled_among(self._here.distributions()[name], self._here.files_of(name)):
            origin = without_credentials(self._here.packages[name].url) or "no index"
            raise UvFailed(f"{name} comes from {origin} without a wheel, and has the compiled file {file}")


def _directory_of(entry: Entry) -> Path:
    return Path(entry["directory"]["path"])


def refusal(error: UvFailed, target: Target) -> CiroError:
    detail = f"the packages cannot be installed for Python {target.minor_python()} on Linux {target.platform}:\n{error}"
    if error.is_of_the_network():
        return CiroError("packages", detail, "Check that this machine reaches the package index, and try again.")
    hint = advice_on(str(error), "--image IMAGE --no-packages")
    return CiroError("packages", detail, f"{hint} -r FILE names another file of requirements.")
