"""Chooses the versions of a function's packages, and installs them into a directory.

A file's pins come first, then the client's versions, then the newest. Only wheels are taken, so no code of a package
runs here.
"""

import re
import sys
from pathlib import Path

from .._transport import log
from . import installed
from .indexes import Uv, UvFailed
from .requirements import Requirements

# An index may have a stranger's package of this name. The worker gets a stand-in.
_OVERRIDES = "ciro-client ; sys_platform == 'never'"
_TORCH = ("torch", "torchvision", "torchaudio")
_NAMED_MAX = 12


class Resolver:
    """It writes its files into `draft`."""

    def __init__(self, wanted: Requirements, uv: Uv, platform: str, draft: Path) -> None:
        self._wanted, self._uv, self._draft = wanted, uv, draft
        self._target = ["--python", sys.executable, "--python-platform", f"{platform}-manylinux_2_34"]

    def resolve(self) -> tuple[dict[str, str], list[str]]:
        """The version of each package, and the options with which uv finds them."""
        own = {name: it.version for name, it in installed.everything().items() if not it.is_direct}
        variants = [f"{name}=={own[name]}" for name in _TORCH if "+" in own.get(name, "")]
        backend = ["--torch-backend", variants[0].partition("+")[2]] if variants else []
        try:
            versions, options = self._compile(own, variants, []), list[str]()
        except UvFailed as error:
            # The user's indexes lack PyTorch's variant. Its makers' index has it.
            if not backend or "torch" not in str(error):
                raise
            versions, options = self._compile(own, [], backend), backend
        self._tell_differences(versions, own)
        self._tell_steps_back(versions)
        return versions, options

    def install(self, versions: dict[str, str], options: list[str], tree: Path) -> None:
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
        return [self._write("requirements.in", self._wanted.lines), *self._wanted.projects]

    def _rules(self, pins: list[str]) -> list[str | Path]:
        constraints = self._write("constraints.txt", [self._wanted.locked(self._uv), *pins])
        has_own_client = any("ciro_client-" in line for line in self._wanted.lines)
        overrides = self._write("overrides.txt", [] if has_own_client else [_OVERRIDES])
        return [*self._target, "--only-binary=:all:", "--constraints", constraints, "--overrides", overrides]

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
