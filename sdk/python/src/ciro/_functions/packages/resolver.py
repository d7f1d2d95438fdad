"""Chooses the versions of packages, and installs them into a directory.

A file's pins come first, then the client's versions, then the newest. A release without a wheel is copied or built here
if it is pure Python. Otherwise an older release with a wheel is taken, and a note says so.
"""

import functools
import re
import shutil
import sys
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

from ..._transport import log
from . import cache, installed
from .builder import Builder, failure_in
from .indexes import Uv, UvFailed
from .requirements import Requirements

# An index may have a stranger's package of this name.
_CLIENT = "ciro-client"
_TORCH = ("torch", "torchvision", "torchaudio")
_NAMED_MAX = 12
# Wheels for the first run on most workers. The default image has the second.
_GLIBC, _NEWER_GLIBC = "2_34", "2_39"
# How uv names a package for which it has found no wheel.
_NO_WHEEL = re.compile(r"([\w.-]+)(?:[=<>!~]\S*)?\s+ha(?:s|ve)\s+no\s+(?:usable\s+)?wheels")


class Choice(NamedTuple):
    """The cache has it as a list. Earlier releases wrote only the first four fields."""

    # Of the packages from an index.
    versions: dict[str, str]
    # The options with which uv finds them.
    options: list[str]
    # Whether the requirements name a variant of PyTorch.
    is_variant_pinned: bool
    glibc: str
    # For each package without a wheel: the cache's directory that has its files.
    built: dict[str, str] = {}  # noqa: RUF012
    # The packages that come from a URL or a path.
    direct: list[str] = []  # noqa: RUF012
    # What the user may not expect.
    notes: list[str] = []  # noqa: RUF012

    def names(self) -> set[str]:
        return {*self.versions, *self.direct}


class Resolver:
    """It writes its files into `draft`. The caller provides the packages in `provided` itself."""

    def __init__(
        self, wanted: Requirements, uv: Uv, platform: str, needs_gpu: bool, draft: Path, provided: Collection[str] = ()
    ) -> None:
        self._wanted, self._uv, self._draft = wanted, uv, draft
        self._platform, self._glibc = platform, _GLIBC
        self._provided = provided
        self._own = {
            name: it.version
            for name, it in installed.everything().items()
            if not it.is_direct or installed.is_of_conda(it)
        }
        self._variants = {name: self._own[name] for name in _TORCH if "+" in self._own.get(name, "")}
        self._needs_gpu = needs_gpu

    def resolve(self) -> Choice:
        try:
            choice = self._resolve()
        except UvFailed as error:
            if "manylinux_2_3" not in str(error).replace(f"manylinux_{_GLIBC}", ""):
                raise self._with_origin(error) from None
            self._glibc = _NEWER_GLIBC
            choice = self._resolve()
            choice.notes.append(
                "a package needs a glibc after 2.34, which the default image has, but some machines lack"
            )
        choice.notes.extend([*self._differences(choice.versions), *self._steps_back(choice.versions)])
        return choice

    def _with_origin(self, error: UvFailed) -> UvFailed:
        """uv names the line or the position in the file that it has got."""
        lines, text = self._wanted.lines, str(error)
        if place := re.search(r"`?\S*requirements\.in(?::(\d+):\d+|` at position (\d+))", text):
            number = int(place[1]) - 1 if place[1] else "\n".join(lines).encode()[: int(place[2])].count(b"\n")
            line = lines[min(number, len(lines) - 1)]
            return UvFailed(text.replace(place[0], self._wanted.origins.get(line) or "packages"))
        return error

    @property
    def _target(self) -> list[str]:
        return ["--python", sys.executable, "--python-platform", f"{self._platform}-manylinux_{self._glibc}"]

    def _resolve(self) -> Choice:
        kept = {} if self._pinned_variant else {name: it for name, it in self._variants.items() if self._suits(it)}
        own = {name: kept.get(name, it.partition("+")[0] if name in _TORCH else it) for name, it in self._own.items()}
        variant = self._pinned_variant or next(iter(kept.values()), "").partition("+")[2]
        try:
            return self._choose(own, _pins(kept), [])
        except UvFailed as error:
            # The user's indexes lack PyTorch's variant. Its makers' index has it.
            if not variant or "torch" not in str(error):
                raise
            return self._choose(own, [], ["--torch-backend", variant])

    @functools.cached_property
    def _pinned_variant(self) -> str:
        """Such as cu128, if the requirements name one."""
        projects = [path.read_text("utf-8") for path in self._wanted.projects]
        text = "\n".join([*self._wanted.lines, self._locked, *projects])
        found = re.search(rf"\b(?:{'|'.join(_TORCH)})\s*==\s*[\w.]+\+([\w.]+)", text)
        return found[1] if found else ""

    @functools.cached_property
    def _locked(self) -> str:
        return self._wanted.locked(self._uv)

    def _suits(self, version: str) -> bool:
        return "+cu" in version or not self._needs_gpu

    def install(self, choice: Choice, tree: Path, without: Collection[str] = ()) -> None:
        self._glibc = choice.glibc
        versions = {name: it for name, it in choice.versions.items() if name not in without}
        log.warning("installing %s for the workers; this is done once", _some(_pins(versions)) or "packages")
        inputs, left_out = self._inputs(), [*choice.built, *without]
        if left_out:
            # Nothing else may ask for the dependencies of these.
            inputs.append(self._write("dependencies.in", _pins(versions)))
        arguments = [part for path in inputs for part in ("--requirements", path)]
        rules = [*self._rules(_pins(choice.versions), left_out), *_only_wheels(choice.built), *choice.options]
        self._uv.run("pip", "install", *arguments, *rules, "--link-mode=copy", "--target", tree)
        for name, directory in choice.built.items():
            if name not in without:
                shutil.copytree(cache.directory() / directory, tree, dirs_exist_ok=True)

    def _choose(self, preferred: dict[str, str], pins: list[str], options: list[str]) -> Choice:
        """Chooses as pip would, and chooses again whenever a release turns out to need a compiler."""
        builder = Builder(self._wanted, self._uv, self._locked, self._draft)
        compiled, first = dict[str, str](), dict[str, str]()
        while True:
            try:
                versions, urls = self._compile(preferred, pins, [*options, *(f"--only-binary={it}" for it in compiled)])
                first = first or versions
                lacking = self._without_wheels(versions, urls, options)
                built = {name: builder.provide(name, versions.get(name), urls.get(name)) for name in lacking}
            except UvFailed as error:
                failure = failure_in(error)
                if not failure or failure[0] in compiled:
                    raise UvFailed("\n".join([*compiled.values(), str(error)])) from None
                compiled[failure[0]] = failure[1]
                continue
            notes = [_note_on_compiled(list(compiled), first, versions)] if compiled else []
            return Choice(versions, options, bool(self._pinned_variant), self._glibc, built, sorted(urls), notes)

    def _without_wheels(self, versions: dict[str, str], urls: dict[str, str], options: list[str]) -> list[str]:
        lacking = [name for name, url in urls.items() if not re.search(r"\.whl($|[#?])", url)]
        while True:
            try:
                self._compile(versions, _pins(versions), [*options, *_only_wheels(lacking)])
            except UvFailed as error:
                names = [name for name in _NO_WHEEL.findall(str(error)) if name in versions and name not in lacking]
                if not names:
                    raise
                lacking.append(names[0])
                continue
            return lacking

    def _compile(
        self, preferred: dict[str, str], pins: list[str], options: list[str]
    ) -> tuple[dict[str, str], dict[str, str]]:
        """Returns versions and URLs. uv keeps the versions that its output file has, as far as they fit."""
        output = self._write("versions.txt", _pins(preferred))
        self._uv.run("pip", "compile", *self._inputs(), *self._rules(pins), *options, "--output-file", output)
        text = output.read_text("utf-8")
        return _versions_in(text), _urls_in(text)

    def _inputs(self) -> list[Path]:
        return [
            self._write("requirements.in", [*self._wanted.lines, *self._wanted.of_workspaces(self._uv)]),
            *self._wanted.projects,
        ]

    def _rules(self, pins: list[str], left_out: Collection[str] = ()) -> list[str | Path]:
        unsuitable = [f"{name}!={it}" for name, it in self._variants.items() if not self._suits(it)]
        pins = pins if self._pinned_variant else [*pins, *unsuitable]
        constraints = self._write("constraints.txt", [self._locked, *pins])
        has_own_client = any("ciro_client-" in line for line in self._wanted.lines)
        never = {*left_out, *self._provided, *([] if has_own_client else [_CLIENT])}
        overrides = self._write("overrides.txt", [f"{name} ; sys_platform == 'never'" for name in sorted(never)])
        files: list[str | Path] = ["--constraints", constraints, "--overrides", overrides]
        return [*self._target, *self._wanted.options(), *files]

    def _write(self, name: str, lines: list[str]) -> Path:
        (self._draft / name).write_text("\n".join(lines) + "\n", "utf-8")
        return self._draft / name

    def _differences(self, versions: dict[str, str]) -> list[str]:
        own = self._own
        others = [f"{name} {it} (here {own[name]})" for name, it in versions.items() if own.get(name, it) != it]
        return [f"workers get other versions than this machine has: {_some(others)}"] if others else []

    def _steps_back(self, versions: dict[str, str]) -> list[str]:
        """Without dependencies, uv only lists versions, and builds nothing."""
        if not self._wanted.unknown or self._wanted.projects:
            return []
        names = self._write("names.in", [*self._wanted.unknown, *(it for it in self._wanted.lines if it[0] == "-")])
        newest = _versions_in(self._uv.run("pip", "compile", names, "--no-deps", *self._target))
        why = "it or a dependency has no wheel, or does not fit the other packages"
        older = [name for name, it in newest.items() if versions.get(name, it) != it]
        return [f"workers get {name} {versions[name]}, and not the newest, {newest[name]}: {why}" for name in older]


def _note_on_compiled(compiled: list[str], first: dict[str, str], versions: dict[str, str]) -> str:
    """`first` has the versions that pip would take, unless a failed build kept uv from choosing any."""
    changed = [f"{name} {it} (not {first[name]})" for name, it in versions.items() if first.get(name, it) != it]
    changed = changed or [f"{name} {versions[name]}" for name in compiled if name in versions]
    taken = _some(changed) or "older releases of the packages that need it"
    return f"a release of {_some(compiled)} has no wheel and cannot be built as pure Python, so workers get {taken}"


def _only_wheels(exceptions: Collection[str]) -> list[str]:
    return ["--only-binary=:all:", *(f"--no-binary={name}" for name in exceptions)]


def _pins(versions: dict[str, str]) -> list[str]:
    return [f"{name}=={version}" for name, version in versions.items()]


def _urls_in(text: str) -> dict[str, str]:
    return dict(re.findall(r"^([\w.-]+) @ (\S+)", text, re.MULTILINE))


def _versions_in(text: str) -> dict[str, str]:
    return dict(re.findall(r"^([\w.-]+)==([^\s;]+)", text, re.MULTILINE))


def _some(names: list[str]) -> str:
    return ", ".join(names[:_NAMED_MAX]) + (f" and {len(names) - _NAMED_MAX} more" if names[_NAMED_MAX:] else "")
