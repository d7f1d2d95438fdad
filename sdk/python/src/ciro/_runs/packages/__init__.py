"""The packages of a run: those of the project's file, and the installed ones that the command uses.

With the same files of requirements, the same imports and the same installation, the answer comes from the cache, and
neither starts uv nor reads a package. It repeats its warnings.

Invariant: a file that the user has named is never replaced by the installed versions.
"""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ..._errors import CiroError
from ..._functions.packages import bundle, cache, gpus
from ..._functions.packages.indexes import Uv, UvFailed
from ..._transport import log
from . import declared, imports, remembered, site_packages
from .declared import FileRequirements, Own
from .installation import CLIENT, Installation, name_in
from .selection import Selection, Selector, Target, refusal

_FORMAT = 2
_NAMED_MAX = 4
_INSTALLED = "the versions that are installed here, because"


class RunPackages(NamedTuple):
    # The items of `shared`, each with its file in the user's cache. `.ciro-site` finds `.ciro-site-torch` beside it.
    files: list[tuple[Path, dict[str, Any]]]
    torch: gpus.Torch | None
    # The directories of the project that belong on the path, relative to its root.
    paths: list[str]
    # A few words on where the packages come from.
    origin: str
    count: int  # type: ignore[assignment]
    # Whether any package has extension modules.
    is_compiled: bool


class _Request(NamedTuple):
    # The files as messages name them; empty if there is none.
    shown: str
    wanted: FileRequirements
    # Why the installed versions are taken; empty while the files count.
    why_installed: str
    may_replace: bool
    used: imports.Used
    own: dict[str, Own]
    target: Target


class _Plan(NamedTuple):
    parts: list[str]
    origin: str
    notes: list[str]
    is_variant_pinned: bool
    # The stamp of each editable package that is copied, since its files change without an installation.
    editable: dict[str, str]


def for_run(
    root: Path,
    cwd: Path,
    command: Sequence[str],
    sources: Sequence[Path],
    requirements: Sequence[Path],
    *,
    has_image: bool,
    platform: str,
    needs_gpu: bool,
) -> RunPackages:
    """Blocks. The command starts in `cwd`. `sources` are the code files that are sent, with absolute paths."""
    here, files = Installation(), _relative(sources, root)
    own, paths = declared.own_packages(root, cwd, files, here)
    found = None if requirements else declared.find_file(root, cwd)
    named = [found] if found else [cwd / it for it in requirements]
    if has_image and not named:
        return RunPackages([], None, paths, "those of the image", 0, False)
    used = imports.used_by(command, root, cwd.relative_to(root).as_posix(), files, paths, here)
    shown = ", ".join(_shown(it, root, cwd) for it in named)
    may_replace = not requirements and not used.missing
    why_installed = "" if named else declared.why_no_file(root, cwd)
    try:
        wanted = FileRequirements(named, found.parent if found else cwd)
    except CiroError as error:
        if not may_replace:
            raise
        wanted, why_installed = FileRequirements([], cwd), f"{shown} cannot be read: {error.detail}"
    plan = _plan(_Request(shown, wanted, why_installed, may_replace, used, own, Target(platform, needs_gpu)), here)
    for note in plan.notes:
        log.warning("%s", note)
    return _packages_of(plan, paths, needs_gpu)


def files_used_by(root: Path, cwd: Path, command: Sequence[str], sources: Sequence[str]) -> set[str]:
    """Those of `sources` that the command may run or load, relative to the root. Blocks."""
    here, files = Installation(), _relative(sources, root)
    _, paths = declared.own_packages(root, cwd, files, here)
    return imports.files_used_by(command, root, cwd.relative_to(root).as_posix(), files, paths, here)


def _relative(sources: Sequence[Path | str], root: Path) -> set[str]:
    prefix = os.path.join(root, "")
    return {it.removeprefix(prefix).replace(os.sep, "/") for it in map(str, sources) if it.startswith(prefix)}


def _shown(file: Path, root: Path, cwd: Path) -> str:
    return os.path.relpath(file, cwd) if file.is_relative_to(root) else str(file)


def _packages_of(plan: _Plan, paths: list[str], needs_gpu: bool) -> RunPackages:
    parts = {name: site_packages.load(name) for name in plan.parts}
    files = [(cache.directory() / name / item["sha256"], item) for name, part in parts.items() for item in part.items]
    torch = next((part.torch for part in parts.values() if part.torch), None)
    if needs_gpu:
        hint = "Name a build with CUDA, such as torch==2.9.0+cu128, in a file for -r FILE, or leave out --gpus."
        gpus.check_build(torch, plan.is_variant_pinned, "run", hint)
    count = sum(part.packages for part in parts.values())
    return RunPackages(files, torch, paths, plan.origin, count, any(part.is_compiled for part in parts.values()))


def _plan(request: _Request, here: Installation) -> _Plan:
    wanted = request.wanted
    uv = Uv(wanted.directory())
    sources = [uv.stamp, request.target.platform, bundle.VERSION]
    of_files = [request.shown, wanted.lines, wanted.options(), wanted.stamp, request.why_installed, request.may_replace]
    name = cache.key(_FORMAT, sources, of_files, [*map(sorted, request.used)], request.own, request.target, here.stamp)
    plan = _Plan(*known) if (known := remembered.load(name)) else None
    if plan and _is_current(plan, here):
        return plan
    try:
        with cache.draft() as draft:
            plan = _make_plan(request, here, Selector(here, set(request.own), uv, request.target, draft), sources)
    except UvFailed as error:
        raise refusal(error, request.target.platform) from None
    remembered.store(name, plan)
    return plan


def _is_current(plan: _Plan, here: Installation) -> bool:
    has_parts = all((cache.directory() / name).exists() for name in plan.parts)
    return has_parts and all(site_packages.stamp_of(here.files_of(name)) == it for name, it in plan.editable.items())


def _make_plan(request: _Request, here: Installation, selector: Selector, sources: object) -> _Plan:
    if request.wanted or request.used.possible:
        log.warning("choosing the versions of the packages")
    selection, origin = _select(request, here, selector)
    copied = [name for name in selection.copied if here.packages[name].paths]
    editable = {name: site_packages.stamp_of(here.files_of(name)) for name in copied}
    is_needed = selection.wanted.lines or selection.choice.names() or selection.copied or request.own
    parts = site_packages.prepare(selection, selector, request.own, here, sources) if is_needed else []
    notes = selection.choice.notes
    if request.used.missing and origin.startswith(_INSTALLED):
        missing = _some(sorted(request.used.missing))
        notes.append(f"the code imports {missing}, which is not installed here: install it, or name it in -r FILE")
    return _Plan(parts, origin, notes, selection.choice.is_variant_pinned, editable)


def _select(request: _Request, here: Installation, selector: Selector) -> tuple[Selection, str]:
    why = request.why_installed or (_outdated(request, here) if request.may_replace else "")
    notes = []
    if not why:
        try:
            selection = selector.with_used(selector.of_file(request.wanted), request.used)
        except UvFailed as error:
            if not request.may_replace or error.is_of_the_network():
                raise
            why = f"{request.shown} cannot be installed"
            notes = [f"{request.shown} is not used, and `-r {request.shown}` shows all reasons: {error.summary()}"]
        else:
            added = f", and {_some(selection.added)} that the code uses" if selection.added else ""
            return selection, request.shown + added
    nothing = selector.of_file(FileRequirements([], request.wanted.directory()))
    selection = selector.with_used(nothing, _with_companions(request, here))
    selection.choice.notes[:0] = notes
    return selection, f"{_INSTALLED} {why}"


def _outdated(request: _Request, here: Installation) -> str:
    """The code runs here with a later major version than the file pins, so its owner does not follow the file."""
    for line in request.wanted.lines:
        pinned, name = re.match(r"[\w.-]+\s*==\s*((\d+)[\w.+]*)\s*$", line), name_in(line)
        if pinned and name in request.used.imported:
            version = here.packages[name].version
            if int(re.split(r"\D", version)[0] or 0) > int(pinned[2]):
                return f"{request.shown} pins {name} {pinned[1]}, and this machine has {version}"
    return ""


def _with_companions(request: _Request, here: Installation) -> imports.Used:
    """Without a file, nothing else says which plugins and optional packages the project needs."""
    used = request.used
    required = {name_in(line) for name in request.own if name in here.packages for line in here.packages[name].requires}
    more = here.companions(used.imported) | (required & here.packages.keys())
    return used._replace(possible=used.possible | more - {CLIENT})


def _some(names: list[str]) -> str:
    return ", ".join(names[:_NAMED_MAX]) + (f" and {len(names) - _NAMED_MAX} more" if names[_NAMED_MAX:] else "")
