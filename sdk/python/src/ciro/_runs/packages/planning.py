"""Locks the packages of a run: those of the project's file, and the installed ones that the command uses.

With the same files of requirements, the same imports and the same installation, the answer comes from the cache, and
neither starts uv nor reads a package. It repeats its warnings.

Invariants

* A file that the user has named is never replaced by the installed versions.
* A PyTorch that no worker can run is refused before this machine installs anything, if the lock tells its build.
"""

import re
from pathlib import Path
from typing import NamedTuple

from ..._errors import CiroError, first_of
from ..._own_files import name_for
from ..._packages import cache, gpus
from ..._packages.indexes import Uv, UvFailed, complaint_about_lock
from ..._packages.locks import Lock, Target
from ..._packages.requirements import name_in
from ..._transport import log
from . import builds, declared, imports, reach, site_packages, torch_builds
from .declared import FileRequirements, Own
from .installation import CLIENT, Installation
from .selection import Selection, Selector, refusal
from .torch_builds import Gpu

INSTALLED = "the versions that are installed here, because"
_FORMAT = 3
_NAMED_MAX = 4
_CPU_BUILD = "Name a build with CUDA, such as torch==2.9.0+cu128, in a file for -r FILE, or leave out --gpus."


class Workers(NamedTuple):
    """Those that can take the run."""

    platform: str
    # Empty if the run has none.
    gpus: list[Gpu]
    # Whether they fetch and install packages by themselves.
    install: bool = False
    # Whether the user has named an image.
    has_image: bool = False
    # Whether they have the version of Python that the project has here.
    has_python: bool = True


class Listing(NamedTuple):
    """What the files of requirements ask for."""

    # The files as messages name them; empty if there is none.
    shown: str
    wanted: FileRequirements
    # Why the installed versions are taken; empty while the files count.
    why_installed: str
    # Whether the installed versions are taken if the files do not work.
    may_replace: bool


class Request(NamedTuple):
    listing: Listing
    used: imports.Used
    own: dict[str, Own]
    # The packages that conda installs.
    of_conda: set[str]
    # Whether a file lists the plugins and the optional packages too.
    is_listed: bool
    root: Path
    workers: Workers


class Plan(NamedTuple):
    # The names of what is sent, in the cache.
    parts: list[str]
    # The packages that workers fetch.
    fetched: Lock
    torch: gpus.Torch | None
    origin: str
    notes: list[str]
    # The directories of the project's further packages, and of its compiled ones, relative to the root.
    paths: list[str]
    compiled: list[str]
    # The stamp of each editable package that is copied, since its files change without an installation.
    editable: dict[str, str]


def plan(request: Request, here: Installation) -> Plan:
    listing, workers = request.listing, request.workers
    wanted = listing.wanted
    uv = Uv(wanted.directory())
    uv.mix_with_pytorch(wanted.indexes("--extra-index-url"))
    of_files = [listing.shown, wanted.identity(), wanted.needs_current_lock, listing.why_installed, listing.may_replace]
    of_code = [sorted(it) for it in (request.used.certain, request.used.possible, request.used.missing)]
    of_home = [request.own, sorted(request.of_conda), here.stamp, here.home.version, str(request.root)]
    name = name_for(_FORMAT, uv.stamp, workers, request.is_listed, of_files, of_code, of_home)
    known = Plan(*fields) if (fields := cache.load(name)) else None
    if known and _is_current(known, request, here):
        return known
    for project in wanted.locked if wanted.needs_current_lock else []:
        if complaint := complaint_about_lock(project.directory):
            hint = "Run `uv lock`, or take the lock as it is with `uv run --frozen`."
            raise CiroError("packages", f"uv.lock does not fit the project:\n{complaint}", hint)
    target = Target(workers.platform, here.home.version, bool(workers.gpus), here.home.executable)
    try:
        with cache.draft() as draft:
            provided = {*request.own, *request.of_conda}
            selector = Selector(here, provided, uv, target, draft, request.root, workers.install)
            made, is_lasting = _make_plan(request, here, selector, target)
    except UvFailed as error:
        raise refusal(error, target) from None
    if is_lasting:
        cache.store(name, made)
    return made


def _is_current(plan: Plan, request: Request, here: Installation) -> bool:
    root = request.root
    has_parts = all(map(cache.has, plan.parts))
    compiled = {it for it in [*plan.paths, *plan.compiled] if builds.is_needed(root / it, request.workers.install)}
    is_unchanged = all(site_packages.stamp_of(here.files_of(name)) == it for name, it in plan.editable.items())
    return has_parts and is_unchanged and compiled == set(plan.compiled)


def _make_plan(request: Request, here: Installation, selector: Selector, target: Target) -> tuple[Plan, bool]:
    """Also returns false if a package was built from a directory, whose changes nothing tells."""
    workers, root = request.workers, request.root
    if request.listing.wanted or request.used.possible:
        log.warning("choosing the versions of the packages")
    selection, origin = _select(request, here, selector)
    selection = _with_fitting_torch(selection, selector, workers)
    lock, notes = selection.choice.lock, selection.choice.notes
    torch = torch_builds.torch_in(lock, workers.platform)
    notes += _check_torch(torch, selection, workers)

    directories = declared.installed_directories(root, request.listing.wanted, selection.directories, here)
    compiled = [it for it in directories if builds.is_needed(it, workers.install)]
    own = declared.with_packages_in(directories, request.own, here, compiled if workers.install else [])
    fetched = reach.public_among(lock) - selection.choice.built.keys() if workers.install else set()
    sent = lock.keys() - fetched
    parts = (
        site_packages.prepare(selection, sent, selector, own, here, target) if sent or selection.copied or own else []
    )
    if not torch:
        torch = next(filter(None, (site_packages.load(name).torch for name in parts)), None)
        notes += _check_torch(torch, selection, workers)

    if request.used.missing and origin.startswith(INSTALLED):
        missing = first_of(sorted(request.used.missing), _NAMED_MAX)
        notes.append(f"the code imports {missing}, which is not installed here: install it, or name it in -r FILE")
    sources = (path for it in directories for path in (it, it / "src") if path.is_dir())
    made = Plan(
        parts,
        {name: lock[name] for name in sorted(fetched)},
        torch,
        origin,
        notes,
        [it.relative_to(root).as_posix() for it in sources],
        [it.relative_to(root).as_posix() for it in compiled],
        {name: site_packages.stamp_of(here.files_of(name)) for name in selection.copied if here.packages[name].paths},
    )
    return made, not any("directory" in entry for entry in lock.values())


def _check_torch(torch: gpus.Torch | None, selection: Selection, workers: Workers) -> list[str]:
    """Returns the notes."""
    torch_builds.check(torch, workers.gpus, workers.platform)
    return gpus.check_build(torch, selection.choice.is_variant_pinned, "run", _CPU_BUILD) if workers.gpus else []


def _with_fitting_torch(selection: Selection, selector: Selector, workers: Workers) -> Selection:
    """Takes the build for the most workers that the user's pins allow."""
    offered, platform = workers.gpus, workers.platform
    torch = torch_builds.torch_in(selection.choice.lock, platform)
    if not torch or not torch["cuda"] or selection.choice.is_variant_pinned:
        return selection
    count = torch_builds.workers_for(torch, offered, platform)
    for wish in torch_builds.better_than(torch, offered, platform):
        try:
            other = selector.with_torch(selection, wish)
        except UvFailed:
            continue
        taken = torch_builds.torch_in(other.choice.lock, platform)
        if taken and taken["cuda"] and torch_builds.workers_for(taken, offered, platform) > count:
            fitting = f"{count or 'none'} of the {sum(it.workers for it in offered)} workers with a GPU"
            why = f"{torch_builds.text_of(torch)} fits {fitting}"
            other.choice.notes.append(f"the run gets {torch_builds.text_of(taken)}, because {why}")
            return other
    return selection


def _select(request: Request, here: Installation, selector: Selector) -> tuple[Selection, str]:
    listing = request.listing
    why = listing.why_installed or (_outdated(request, here) if listing.may_replace else "")
    notes = []
    if not why:
        try:
            selection = selector.with_used(
                selector.of_file(listing.wanted), _with_companions(request, here, not request.is_listed)
            )
        except UvFailed as error:
            if not listing.may_replace or error.is_of_the_network():
                raise
            why = f"{listing.shown} cannot be installed"
            notes = [f"{listing.shown} is not used, and `-r {listing.shown}` shows all reasons: {error.summary()}"]
        else:
            added = f", and {first_of(selection.added, _NAMED_MAX)} that the code uses" if selection.added else ""
            return selection, (listing.shown or "the options of uv run") + added
    nothing = selector.of_file(FileRequirements(listing.wanted.directory(), request.root, here, None))
    selection = selector.with_used(nothing, _with_companions(request, here, True))
    selection.choice.notes[:0] = notes
    return selection, f"{INSTALLED} {why}"


def _outdated(request: Request, here: Installation) -> str:
    """The code runs here with a later major version than the file pins, so its owner does not follow the file."""
    for line in request.listing.wanted.lines:
        pinned, name = re.match(r"[\w.-]+\s*==\s*((\d+)[\w.+]*)\s*$", line), name_in(line)
        if pinned and name in request.used.imported:
            version = here.packages[name].version
            if int(re.split(r"\D", version)[0] or 0) > int(pinned[2]):
                return f"{request.listing.shown} pins {name} {pinned[1]}, and this machine has {version}"
    return ""


def _with_companions(request: Request, here: Installation, has_no_list: bool) -> imports.Used:
    """The project's own packages need theirs. Without a list, nothing else names plugins and optional packages."""
    used = request.used
    required = {name_in(line) for name in request.own if name in here.packages for line in here.packages[name].requires}
    more = (here.companions(used.imported) if has_no_list else set()) | (required & here.packages.keys())
    # Many older packages import this module without requiring it, since every environment had it.
    if request.workers.install and (request.listing.wanted or used.possible):
        more.update(here.providers("pkg_resources"))
    return used._replace(possible=used.possible | more - {CLIENT})
