"""Has uv lock the versions of packages, and installs a lock into a directory.

A `uv.lock` holds as it is. Otherwise a file's pins come first, then the client's versions and commits, then the newest.
A release without a wheel is copied or built here if it is pure Python. Otherwise an older release with a wheel is
taken, and a note says so.
"""

import copy
import functools
import re
import shutil
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from packaging.version import VERSION_PATTERN

from .._errors import first_of
from .._transport import log
from . import cache, installed, locks
from .builder import Builder, failure_in
from .indexes import Uv, UvFailed
from .installed import Installed
from .locks import Entry, Lock, Target
from .requirements import Requirements

# An index may have a stranger's package of this name.
_CLIENT = "ciro-client"
_TORCH = ("torch", "torchvision", "torchaudio")
_NAMED_MAX = 12
_VERSION = re.compile(VERSION_PATTERN, re.VERBOSE | re.IGNORECASE)
_NEWER_GLIBC_NOTE = "a package needs a glibc after 2.34, which the default image has, but some machines lack"


class Choice(NamedTuple):
    """The cache has it as a list."""

    lock: Lock
    # Whether the requirements name a variant of PyTorch.
    is_variant_pinned: bool
    # For each package without a wheel that was built here: the cache's directory that has its files.
    built: dict[str, str]
    # What the user may not expect.
    notes: list[str]


class TorchWish(NamedTuple):
    """A build of PyTorch that replaces the client's."""

    # Such as torch==2.10.*
    requirement: str
    # Such as cu126 for PyTorch's own index, or empty for the user's indexes.
    variant: str


class Resolver:
    """It writes its files into `draft`. The client has `here` installed. The caller provides `provided` itself."""

    def __init__(
        self,
        wanted: Requirements,
        uv: Uv,
        target: Target,
        draft: Path,
        here: Mapping[str, Installed],
        provided: Collection[str] = (),
    ) -> None:
        self._wanted = wanted
        self._uv = uv
        self._target = target
        self._draft = draft
        self._here = here
        self._glibc = locks.GLIBC
        has_own_client = any("ciro_client-" in line for line in wanted.lines)
        self._never = {*provided, *([] if has_own_client else [_CLIENT])}
        self._own = {name: it.version for name, it in here.items() if installed.is_from_index(it)}
        self._variants = {name: self._own[name] for name in _TORCH if "+" in self._own.get(name, "")}

    def resolve(self, is_built_elsewhere: Callable[[Entry], bool], torch: TorchWish | None = None) -> Choice:
        """Of the packages without a wheel, it builds those for which `is_built_elsewhere` is false."""
        try:
            choice = self._resolve(is_built_elsewhere, torch)
        except UvFailed as error:
            if "manylinux_2_3" not in str(error).replace(f"manylinux_2_{locks.GLIBC}", ""):
                raise self._with_origin(error) from None
            self._glibc = locks.NEWER_GLIBC
            choice = self._resolve(is_built_elsewhere, torch)
        if locks.glibc_of(choice.lock, self._target) != locks.GLIBC:
            choice.notes.append(_NEWER_GLIBC_NOTE)
        choice.notes.extend([*self._differences(choice.lock), *self._steps_back(choice.lock)])
        return choice

    def install(self, choice: Choice, names: Collection[str], tree: Path) -> None:
        """Puts those of the lock's packages into `tree`."""
        lock = {name: entry for name, entry in choice.lock.items() if name in names}
        shown = _pins(locks.versions_in(lock)) or [*lock]
        log.warning("installing %s for the workers; this is done once", first_of(shown, _NAMED_MAX))
        file = self._write("pylock.toml", [locks.text_of(lock[name] for name in lock if name not in choice.built)])
        target = self._target.options(locks.glibc_of(lock, self._target))
        options: list[str | Path] = ["--requirements", file, *target, "--link-mode=copy", "--target", tree]
        self._uv.run("pip", "install", "--preview-features=pylock", *options, env=self._wanted.index_variables())
        for name in lock.keys() & choice.built.keys():
            shutil.copytree(cache.use(choice.built[name]), tree, dirs_exist_ok=True)

    def _with_origin(self, error: UvFailed) -> UvFailed:
        """uv names the line or the position in the file that it has got."""
        lines, text = self._wanted.lines, str(error)
        if place := re.search(r"`?\S*requirements\.in(?::(\d+):\d+|` at position (\d+))", text):
            number = int(place[1]) - 1 if place[1] else "\n".join(lines).encode()[: int(place[2])].count(b"\n")
            line = lines[min(number, len(lines) - 1)]
            return UvFailed(text.replace(place[0], self._wanted.origins.get(line) or "packages"))
        return error

    def _resolve(self, is_built_elsewhere: Callable[[Entry], bool], torch: TorchWish | None) -> Choice:
        choose = functools.partial(self._choose, is_built_elsewhere)
        if torch:
            others = {name: it for name, it in self._own.items() if name not in _TORCH}
            return choose(others, [torch.requirement], ["--torch-backend", torch.variant] if torch.variant else [])
        kept = {} if self._pinned_variant else {name: it for name, it in self._variants.items() if self._suits(it)}
        own = {name: kept.get(name, it.partition("+")[0] if name in _TORCH else it) for name, it in self._own.items()}
        variant = self._pinned_variant or next(iter(kept.values()), "").partition("+")[2]
        try:
            return choose(own, _pins(kept), [])
        except UvFailed as error:
            # The user's indexes lack PyTorch's variant. Its makers' index has it.
            if not variant or "torch" not in str(error):
                raise
            return choose(own, [], ["--torch-backend", variant])

    @functools.cached_property
    def _pinned_variant(self) -> str:
        """Such as cu128, if the requirements name one."""
        projects = [path.read_text("utf-8") for path in self._wanted.projects]
        text = "\n".join([*self._wanted.lines, *_pins(locks.versions_in(self._exported)), *projects])
        found = re.search(rf"\b(?:{'|'.join(_TORCH)})\s*==\s*[\w.]+\+([\w.]+)", text)
        return found[1] if found else ""

    def _suits(self, version: str) -> bool:
        return "+cu" in version or not self._target.needs_gpu

    @functools.cached_property
    def _exported(self) -> Lock:
        """What the files `uv.lock` have for the target."""
        lock: Lock = {}
        for project in self._wanted.locked:
            options = ["--frozen", "--format=pylock.toml", "--no-emit-project", f"--prune={_CLIENT}"]
            text = self._uv.run("export", "--quiet", *options, *project.options, "--directory", project.directory)
            lock.update(locks.parse(text, project.directory, self._target))
        for entry in lock.values():
            if not locks.sources_of(entry):
                raise UvFailed(f"uv.lock has no wheel of {entry['name']} for these workers, and no source")
        return {name: entry for name, entry in lock.items() if name not in self._never | self._wanted.unlocked}

    def _choose(
        self,
        is_built_elsewhere: Callable[[Entry], bool],
        preferred: dict[str, str],
        pins: list[str],
        options: list[str],
    ) -> Choice:
        """Chooses as pip would, and chooses again whenever a release turns out to need a compiler."""
        builder = Builder(self._wanted, self._uv, self._here, self._target.interpreter, self._draft)
        compiled: dict[str, str] = {}
        first: dict[str, str] = {}
        while True:
            try:
                lock = self._lock(preferred, pins, [*options, *(f"--only-binary={it}" for it in compiled)])
                first = first or locks.versions_in(lock)
                lacking = [it for it in lock.values() if not locks.has_wheel(it) and not is_built_elsewhere(it)]
                built = {entry["name"]: builder.provide(entry) for entry in lacking}
            except UvFailed as error:
                failure = failure_in(error)
                if not failure or failure.package in compiled:
                    raise UvFailed("\n".join([*compiled.values(), str(error)])) from None
                compiled[failure.package] = failure.text
                continue
            notes = [_note_on_compiled(list(compiled), first, locks.versions_in(lock))] if compiled else []
            return Choice(lock, bool(self._pinned_variant), built, notes)

    def _lock(self, preferred: dict[str, str], pins: list[str], options: list[str]) -> Lock:
        """Further requirements must fit the locked versions from PyPI. No index is asked for the other locked ones."""
        exported = copy.deepcopy(self._exported)
        if not self._wanted.lines and not self._wanted.projects:
            return exported
        of_pypi = {name: it for name, it in exported.items() if locks.is_of_pypi(it)}
        unsuitable = [f"{name}!={it}" for name, it in self._variants.items() if not self._suits(it)]
        pins = [*pins, *_pins(locks.versions_in(of_pypi)), *([] if self._pinned_variant else unsuitable)]
        never = [f"{name} ; sys_platform == 'never'" for name in sorted(self._never | (exported.keys() - of_pypi))]
        arguments: list[str | Path] = [self._write("requirements.in", self._wanted.lines), *self._wanted.projects]
        arguments += ["--constraints", self._write("constraints.txt", pins)]
        arguments += ["--overrides", self._write("overrides.txt", never)]
        lock = self._compile([*arguments, *self._wanted.options(), *options], self._preferences(preferred))
        for name, digests in self._wanted.hashes().items():
            _keep_files(lock.get(name, {}), digests)
        return lock | exported

    def _preferences(self, versions: dict[str, str]) -> list[Entry]:
        releases = [{"name": name, "version": it} for name, it in versions.items() if _VERSION.fullmatch(it)]
        checkouts = {name: installed.checkout_of(it) for name, it in self._here.items()}
        return [*releases, *({"name": name, "vcs": it} for name, it in checkouts.items() if it)]

    def _compile(self, arguments: Sequence[str | Path], preferences: list[Entry]) -> Lock:
        """uv keeps the versions and the commits that its output file has, as far as they fit."""
        output = self._write("pylock.toml", [locks.text_of(preferences)])
        target = self._target.options(self._glibc)
        self._uv.run("pip", "compile", *arguments, *target, "--output-file", output)
        return locks.parse(output.read_text("utf-8"), self._draft, self._target)

    def _write(self, name: str, lines: list[str]) -> Path:
        (self._draft / name).write_text("\n".join(lines) + "\n", "utf-8")
        return self._draft / name

    def _differences(self, lock: Lock) -> list[str]:
        own = self._own
        versions = locks.versions_in(lock)
        others = [f"{name} {it} (here {own[name]})" for name, it in versions.items() if own.get(name, it) != it]
        for name in sorted(lock.keys() & self._here.keys()):
            locked = lock[name].get("vcs", {}).get("commit-id")
            here = installed.checkout_of(self._here[name]).get("commit-id")
            if locked and here and locked != here:
                others.append(f"{name} at commit {locked[:8]} (here {here[:8]})")
        return [f"workers get other versions than this machine has: {first_of(others, _NAMED_MAX)}"] if others else []

    def _steps_back(self, lock: Lock) -> list[str]:
        """Without dependencies, uv only lists versions, and builds nothing."""
        if not self._wanted.unknown or self._wanted.projects or self._wanted.locked:
            return []
        names = self._write("names.in", [*self._wanted.unknown, *(it for it in self._wanted.lines if it[0] == "-")])
        newest = locks.versions_in(self._compile([names, "--no-deps"], []))
        versions = locks.versions_in(lock)
        why = "it or a dependency has no wheel, or does not fit the other packages"
        older = [name for name, it in newest.items() if versions.get(name, it) != it]
        return [f"workers get {name} {versions[name]}, and not the newest, {newest[name]}: {why}" for name in older]


def _keep_files(entry: Entry, digests: set[str]) -> None:
    """uv locks all files of a release, whichever hashes its line of requirements names."""

    def is_named(file: Mapping[str, Mapping[str, str]]) -> bool:
        return any(f"{kind}:{digest}" in digests for kind, digest in file.get("hashes", {}).items())

    if not entry:
        return
    if wheels := list(filter(is_named, entry.pop("wheels", []))):
        entry["wheels"] = wheels
    for kind in ("sdist", "archive"):
        if kind in entry and not is_named(entry[kind]):
            del entry[kind]
    if not locks.sources_of(entry):
        raise UvFailed(f"Hash mismatch for {entry['name']}: none of its files for these workers has a listed hash")


def _note_on_compiled(compiled: list[str], first: dict[str, str], versions: dict[str, str]) -> str:
    """`first` has the versions that pip would take, unless a failed build kept uv from choosing any."""
    changed = [f"{name} {it} (not {first[name]})" for name, it in versions.items() if first.get(name, it) != it]
    changed = changed or [f"{name} {versions[name]}" for name in compiled if name in versions]
    taken = first_of(changed, _NAMED_MAX) or "older releases of the packages that need it"
    named = first_of(compiled, _NAMED_MAX)
    return f"a release of {named} has no wheel and cannot be built as pure Python, so workers get {taken}"


def _pins(versions: dict[str, str]) -> list[str]:
    return [f"{name}=={version}" for name, version in versions.items()]
