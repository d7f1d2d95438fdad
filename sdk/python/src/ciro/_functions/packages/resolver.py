"""Chooses the versions of a function's packages, and installs them into a directory.

A file's pins come first, then the client's versions, then the newest. Only wheels are taken, so no code of a package
runs here.
"""

import functools
import re
import sys
from pathlib import Path

from ..._transport import log
from . import installed
from .indexes import Uv, UvFailed
from .requirements import Requirements

# An index may have a stranger's package of this name. The worker gets a stand-in.
_OVERRIDES = "ciro-client ; sys_platform == 'never'"
_TORCH = ("torch", "torchvision", "torchaudio")
_NAMED_MAX = 12
# Wheels for the first run on most workers. The default image has the second.
_GLIBC, _NEWER_GLIBC = "2_34", "2_39"


class Resolver:
    """It writes its files into `draft`."""

    def __init__(self, wanted: Requirements, uv: Uv, platform: str, needs_gpu: bool, draft: Path) -> None:
        self._wanted, self._uv, self._draft = wanted, uv, draft
        self._platform, self._glibc = platform, _GLIBC
        self._own = {name: it.version for name, it in installed.everything().items() if not it.is_direct}
        self._variants = {name: self._own[name] for name in _TORCH if "+" in self._own.get(name, "")}
        self._needs_gpu = needs_gpu

    def resolve(self) -> tuple[dict[str, str], list[str], bool, str]:
        """The version of each package, the options with which uv finds them, whether PyTorch's variant is pinned, and
        the version of glibc that they need."""
        try:
            return *self._resolve(), self._glibc
        except UvFailed as error:
            if "manylinux_2_3" not in str(error).replace(f"manylinux_{_GLIBC}", ""):
                raise self._with_origin(error) from None
        self._glibc = _NEWER_GLIBC
        choice = self._resolve()
        log.warning("a package needs a glibc after 2.34, which the default image has, but some machines lack")
        return *choice, self._glibc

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

    def _resolve(self) -> tuple[dict[str, str], list[str], bool]:
        kept = {} if self._pinned_variant else {name: it for name, it in self._variants.items() if self._suits(it)}
        own = {name: kept.get(name, it.partition("+")[0] if name in _TORCH else it) for name, it in self._own.items()}
        variant = self._pinned_variant or next(iter(kept.values()), "").partition("+")[2]
        try:
            versions, options = self._compile(own, [f"{name}=={it}" for name, it in kept.items()], []), list[str]()
        except UvFailed as error:
            # The user's indexes lack PyTorch's variant. Its makers' index has it.
            if not variant or "torch" not in str(error):
                raise
            options = ["--torch-backend", variant]
            versions = self._compile(own, [], options)
        self._tell_differences(versions, self._own)
        self._tell_steps_back(versions)
        return versions, options, bool(self._pinned_variant)

    @functools.cached_property
    def _pinned_variant(self) -> str:
        """Such as cu128, if the requirements name one."""
        projects = [path.read_text("utf-8") for path in self._wanted.projects]
        text = "\n".join([*self._wanted.lines, self._wanted.locked(self._uv), *projects])
        found = re.search(rf"\b(?:{'|'.join(_TORCH)})\s*==\s*[\w.]+\+([\w.]+)", text)
        return found[1] if found else ""

    def _suits(self, version: str) -> bool:
        return "+cu" in version or not self._needs_gpu

    def install(self, versions: dict[str, str], options: list[str], glibc: str, tree: Path) -> None:
        self._glibc = glibc
        pins = [f"{name}=={version}" for name, version in versions.items()]
        log.warning("installing %s for the workers; this is done once", _some(pins) or "packages")
        inputs = [part for path in self._inputs() for part in ("--requirements", path)]
        self._uv.run("pip", "install", *inputs, *self._rules(pins), *options, "--link-mode=copy", "--target", tree)

    def _compile(self, preferred: dict[str, str], pins: list[str], options: list[str]) -> dict[str, str]:
        """uv keeps the versions that its output file has, as far as they fit."""
        output = self._write("versions.txt", [f"{name}=={version}" for name, version in preferred.items()])
        self._uv.run("pip", "compile", *self._inputs(), *self._rules(pins), *options, "--output-file", output)
        return _versions_in(output.read_text("utf-8"))

    def _inputs(self) -> list[Path]:
        return [
            self._write("requirements.in", [*self._wanted.lines, *self._wanted.of_workspaces(self._uv)]),
            *self._wanted.projects,
        ]

    def _rules(self, pins: list[str]) -> list[str | Path]:
        unsuitable = [f"{name}!={it}" for name, it in self._variants.items() if not self._suits(it)]
        pins = pins if self._pinned_variant else [*pins, *unsuitable]
        constraints = self._write("constraints.txt", [self._wanted.locked(self._uv), *pins])
        has_own_client = any("ciro_client-" in line for line in self._wanted.lines)
        overrides = self._write("overrides.txt", [] if has_own_client else [_OVERRIDES])
        files: list[str | Path] = ["--constraints", constraints, "--overrides", overrides]
        return [*self._target, *self._wanted.options(), "--only-binary=:all:", *files]

    def _write(self, name: str, lines: list[str]) -> Path:
        (self._draft / name).write_text("\n".join(lines) + "\n", "utf-8")
        return self._draft / name

    def _tell_differences(self, versions: dict[str, str], own: dict[str, str]) -> None:
        others = [f"{name} {it} (here {own[name]})" for name, it in versions.items() if own.get(name, it) != it]
        if others:
            log.warning("workers get other versions than this machine has: %s", _some(others))

    def _tell_steps_back(self, versions: dict[str, str]) -> None:
        """Without dependencies, uv only lists versions, and builds nothing."""
        if not self._wanted.unknown or self._wanted.projects:
            return
        names = self._write("names.in", [*self._wanted.unknown, *(it for it in self._wanted.lines if it[0] == "-")])
        newest = _versions_in(self._uv.run("pip", "compile", names, "--no-deps", *self._target))
        for name in newest.keys() & versions.keys():
            if newest[name] != versions[name]:
                why = "it or a dependency has no wheel, or does not fit the other packages"
                log.warning("workers get %s %s, and not the newest, %s: %s", name, versions[name], newest[name], why)


def _versions_in(text: str) -> dict[str, str]:
    return dict(re.findall(r"^([\w.-]+)==([^\s;]+)", text, re.MULTILINE))


def _some(names: list[str]) -> str:
    return ", ".join(names[:_NAMED_MAX]) + (f" and {len(names) - _NAMED_MAX} more" if names[_NAMED_MAX:] else "")
