"""The packages of a run, and who installs them.

A worker with a network and a cache installs all that it can fetch, by a *recipe*. This machine installs and sends the
rest, and everything for other workers. For a project of conda or pixi, that tool makes the environment.
"""

import os
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ..._errors import CiroError
from ..._packages import cache, gpus, locks
from ..._transport import log
from ..on_worker._ciro_run.plan import Build, Conda, Pixi, Recipe
from ..uv_run import UvRun
from . import builds, conda, declared, home, imports, pixi, planning, site_packages
from .declared import FileRequirements
from .home import Home
from .installation import Installation
from .planning import Plan, Request, Workers


class Project(NamedTuple):
    root: Path
    # Where the command starts.
    cwd: Path
    command: Sequence[str]
    # The code files that are sent, with absolute paths.
    sources: Sequence[Path]
    # The files of `-r`.
    requirements: Sequence[Path]
    home: Home
    uv: UvRun | None = None

    def shown(self, file: Path) -> str:
        return os.path.relpath(file, self.cwd) if file.is_relative_to(self.root) else str(file)


class RunPackages(NamedTuple):
    # The items of `shared`, each with its file in the user's cache. `.ciro-site` finds `.ciro-site-torch` beside it.
    files: list[tuple[Path, dict[str, Any]]]
    torch: gpus.Torch | None
    # The directories of the project that belong on the path, relative to its root.
    paths: list[str]
    # A few words on where the packages come from.
    origin: str
    # Of those that are sent.
    count: int = 0  # type: ignore[assignment]
    # Whether any package has extension modules.
    is_compiled: bool = False
    recipe: Recipe | None = None
    # The number of the packages in the recipe's lock, and the size of their files.
    fetched: int = 0
    fetched_bytes: int = 0
    # Whether the command is known to start Python.
    is_for_python: bool = True
    # Such as `numpy==2.6.0`, for each package that the worker fetches.
    pins: Sequence[str] = ()

    def for_record(self) -> dict[str, Any]:
        """Packages that are sent are known by the digests of their archives."""
        conda = self.recipe["conda"]["file"] if self.recipe and self.recipe["conda"] else None
        sent = {item["name"]: item["sha256"] for _, item in self.files}
        return {"origin": self.origin, "lock": list(self.pins), "conda": conda, "sent": sent}


def for_run(project: Project, workers: Workers) -> RunPackages:
    """Blocks."""
    if manifest := _manifest_of_pixi(project, workers):
        root, command, sources = project.root, project.command, project.sources
        used = [root / it for it in files_used_by(root, project.cwd, command, [*map(str, sources)])]
        of_pixi = pixi.recipe_of(manifest, root, command, sources, used, workers.platform)
        return RunPackages([], None, [], project.shown(manifest), recipe=_recipe(pixi=of_pixi))
    file = _file_of_conda(project, workers)
    if file and (project.requirements or not conda.is_followed(file, project.home)):
        return _of_conda_file(project, file)
    if not project.uv:
        home.check_program(project.command[0], project.home)
    return _of_lock(project, workers, file)


def files_used_by(root: Path, cwd: Path, command: Sequence[str], sources: Sequence[str]) -> set[str]:
    """Those of `sources` that the command may run or load, relative to the root. Blocks."""
    here, files = Installation(home.find(command[0], None, root)), _relative(sources, root)
    _, paths = declared.own_packages(root, cwd, files, here)
    return imports.files_used_by(command, root, cwd.relative_to(root).as_posix(), files, paths, here)


def _manifest_of_pixi(project: Project, workers: Workers) -> Path | None:
    """A project may have files for several tools. Whoever works in a virtual environment has chosen another one."""
    root, cwd = project.root, project.cwd
    manifest = pixi.find_manifest(declared.directories(root, cwd))
    uses_other_file = project.uv or (project.home.is_venv_of(root) and declared.find_file(root, cwd))
    if not manifest or project.requirements or workers.has_image or (uses_other_file and project.command[0] != "pixi"):
        return None
    if not workers.install:
        detail = (
            f"{project.shown(manifest)} is for pixi, which needs a worker with a network and a sandbox or container"
        )
        raise CiroError("packages", detail, "Leave out --send-packages, or name a requirements.txt with -r FILE.")
    return manifest


def _file_of_conda(project: Project, workers: Workers) -> conda.File | None:
    root, cwd = project.root, project.cwd
    if not workers.install or project.uv:
        return None
    if len(project.requirements) == 1 and project.requirements[0].suffix in (".yml", ".yaml"):
        return conda.read(cwd / project.requirements[0])
    paths = (directory / name for directory in declared.directories(root, cwd) for name in conda.NAMES)
    path = None if project.requirements or workers.has_image else next(filter(Path.is_file, paths), None)
    is_active = project.home.is_of_conda() and not project.home.is_conda_itself()
    if not path:
        return None
    other = declared.find_file(root, cwd)
    # A file that it installs is a part of it.
    is_part = other and not project.home.is_venv_of(root) and conda.installs(path, other)
    return conda.read(path) if is_active or not other or is_part else None


def _of_conda_file(project: Project, file: conda.File) -> RunPackages:
    root = project.root
    recipe, installed = conda.as_it_is(file, root, project.sources)
    _, paths = declared.own_packages(root, project.cwd, _relative(project.sources, root), Installation(project.home))
    return RunPackages([], None, _outside(paths, installed, root), project.shown(file.path), recipe=_recipe(recipe))


def _of_lock(project: Project, workers: Workers, file: conda.File | None) -> RunPackages:
    here = Installation(project.home)
    root, cwd = project.root, project.cwd
    files = _relative(project.sources, root)
    own, paths = declared.own_packages(root, cwd, files, here)
    found = None if project.requirements or file else declared.find_file(root, cwd, project.uv and project.command)
    named = [found] if found else [cwd / it for it in project.requirements]
    if workers.has_image and not named:
        return RunPackages([], None, paths, "those of the image")
    used = _used(project, files, paths, here, workers.install)
    is_locked = found is not None and found.name == "uv.lock"
    may_use_conda = workers.install and not (workers.has_image or project.requirements or is_locked)
    active = _active_conda(project.home, file, here, used) if may_use_conda else None
    shown = project.shown(file.path) if file else ", ".join(map(project.shown, named))
    has_options = bool(project.uv and (project.uv.choices or project.uv.added))
    may_replace = not project.requirements and not used.missing and not has_options
    may_replace = may_replace and not (project.uv and found and found.name != "requirements.txt")
    why_installed = "" if shown or has_options else declared.why_no_file(root, cwd)
    wanted = FileRequirements(file.path.parent if file else found.parent if found else cwd, root, here, project.uv)
    try:
        wanted.add(named, file.of_pip if file else [])
    except CiroError as error:
        if not may_replace:
            raise
        wanted = FileRequirements(cwd, root, here, None)
        why_installed = f"{shown} cannot be read: {error.detail}"
    of_conda = active.provided if active else set()
    request = Request(shown, wanted, why_installed, may_replace, used, own, of_conda, bool(named), root, workers)
    plan = planning.plan(request, here)
    for note in plan.notes:
        log.warning("%s", note)
    return _packages_of(plan, project, workers, paths, active, here)._replace(is_for_python=used.has_python)


def _used(project: Project, files: set[str], paths: list[str], here: Installation, builds_own: bool) -> imports.Used:
    """A setup.py may import packages of the environment, such as torch or Cython."""
    root = project.root
    used = imports.used_by(project.command, root, project.cwd.relative_to(root).as_posix(), files, paths, here)
    own = (Path(it.source) for it in here.packages.values() if builds_own and it.source)
    for directory in (it for it in own if it.is_relative_to(root) and builds.is_compiled(it)):
        start = directory.relative_to(root).as_posix()
        used.possible.update(imports.used_by(["python", "setup.py"], root, start, files, paths, here).imported)
    return used


def _active_conda(
    at_home: Home, file: conda.File | None, here: Installation, used: imports.Used
) -> conda.Active | None:
    if not at_home.is_of_conda() or at_home.is_conda_itself():
        return None
    return conda.of_active(at_home, file, here, used.imported)


def _packages_of(
    plan: Plan, project: Project, workers: Workers, paths: list[str], active: conda.Active | None, here: Installation
) -> RunPackages:
    root = project.root
    compiled = [root / it for it in plan.compiled]
    if not workers.install:
        builds.check_sent(compiled, root, project.sources)
        compiled = []
    own_builds = [builds.build_of(it, root, project.cwd, project.sources, here) for it in compiled]
    copies = [root / it["directory"] for it in own_builds if not it["is_editable"]]
    python = "" if workers.has_python or active else project.home.minor_version()
    recipe = _recipe(active and active.recipe, None, python, plan.fetched.values(), own_builds)
    parts = {name: site_packages.load(name) for name in plan.parts}
    wheels = (it for entry in plan.fetched.values() for it in entry.get("wheels", []))
    has_compiled_wheel = any("-none-any.whl" not in it["url"] for it in wheels)
    return RunPackages(
        [(cache.directory() / name / item["sha256"], item) for name, part in parts.items() for item in part.items],
        plan.torch,
        _outside([*dict.fromkeys([*paths, *plan.paths])], copies, root),
        _with_conda(plan.origin, active),
        sum(part.packages for part in parts.values()),
        has_compiled_wheel or any(part.is_compiled for part in parts.values()),
        recipe if any(recipe.values()) else None,
        len(plan.fetched),
        locks.download_bytes(plan.fetched),
        pins=[f"{name}=={entry['version']}" if "version" in entry else name for name, entry in plan.fetched.items()],
    )


def _with_conda(origin: str, active: conda.Active | None) -> str:
    if not active or active.file:
        return origin
    return "the active conda environment" + ("" if origin.startswith(planning.INSTALLED) else f" and {origin}")


def _recipe(
    conda: Conda | None = None,
    pixi: Pixi | None = None,
    python: str = "",
    fetched: Collection[locks.Entry] = (),
    own: Sequence[Build] = (),
) -> Recipe:
    wheels = [entry for entry in fetched if locks.has_wheel(entry)]
    sources = [entry for entry in fetched if not locks.has_wheel(entry)]
    return {
        "conda": conda,
        "pixi": pixi,
        "python": python,
        "wheels": locks.text_of(wheels) if wheels else "",
        "sources": locks.text_of(sources) if sources else "",
        "builds": list(own),
    }


def _outside(paths: list[str], installed: Sequence[Path], root: Path) -> list[str]:
    """The source of a package must not hide its installed copy, which has the compiled modules."""
    hiding = {path for directory in installed for path in (directory, directory / "src")}
    return [path for path in paths if root / path not in hiding]


def _relative(sources: Sequence[Path | str], root: Path) -> set[str]:
    prefix = os.path.join(root, "")
    return {it.removeprefix(prefix).replace(os.sep, "/") for it in map(str, sources) if it.startswith(prefix)}
