"""The packages of a run, and who installs them.

A worker with a network and a cache installs all that it can fetch, by a *recipe*. This machine installs and sends the
rest, and everything for other workers.

The first of these that applies makes the environment:

1. pixi, for a project with its manifest.
2. conda, for an environment.yml from which the active environment was not made.
3. uv, which locks the project's requirements and the installed packages that the command uses. An active environment of
   conda is repeated below them.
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
from .planning import Listing, Plan, Request, Workers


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

    def has_uv_options(self) -> bool:
        """Whether `uv run` chooses or adds packages."""
        return bool(self.uv and (self.uv.choices or self.uv.added))


class RunPackages(NamedTuple):
    # A few words on where the packages come from.
    origin: str
    # The directories of the project that belong on the path, relative to its root.
    paths: list[str]
    # The items of `shared`, each with its file in the user's cache. `.ciro-site` finds `.ciro-site-torch` beside it.
    files: Sequence[tuple[Path, dict[str, Any]]] = ()
    torch: gpus.Torch | None = None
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
        return _by_pixi(project, manifest, workers.platform)
    conda_file = _file_of_conda(project, workers)
    if conda_file and (project.requirements or not conda.is_followed(conda_file, project.home)):
        return _by_conda(project, conda_file)
    if not project.uv:
        home.check_program(project.command[0], project.home)
    return _by_uv(project, workers, conda_file)


def files_used_by(root: Path, cwd: Path, command: Sequence[str], sources: Sequence[Path | str]) -> set[str]:
    """Those of `sources` that the command may run or load, relative to the root. Blocks."""
    here = Installation(home.find(command[0], None, root))
    files = _relative(sources, root)
    _, paths = declared.own_packages(root, cwd, files, here)
    return imports.used_by(command, root, cwd, files, paths, here).files


def _manifest_of_pixi(project: Project, workers: Workers) -> Path | None:
    """A project may have files for several tools. Whoever works in a virtual environment has chosen another one."""
    root, cwd = project.root, project.cwd
    manifest = pixi.find_manifest(declared.directories(root, cwd))
    if not manifest or project.requirements or workers.has_image:
        return None
    uses_other_tool = project.uv or (project.home.is_venv_of(root) and declared.find_file(root, cwd))
    if uses_other_tool and project.command[0] != "pixi":
        return None
    if not workers.install:
        needs = "a worker with a network and a sandbox or container"
        hint = "Leave out --send-packages, or name a requirements.txt with -r FILE."
        raise CiroError("packages", f"{project.shown(manifest)} is for pixi, which needs {needs}", hint)
    return manifest


def _file_of_conda(project: Project, workers: Workers) -> conda.File | None:
    """The file of `-r`, or else the project's. Beside a file for pip, that counts only if the user works with conda."""
    root, cwd, named = project.root, project.cwd, project.requirements
    if not workers.install or project.uv:
        return None
    if len(named) == 1 and named[0].suffix in (".yml", ".yaml"):
        return conda.read(cwd / named[0])
    candidates = (directory / name for directory in declared.directories(root, cwd) for name in conda.NAMES)
    path = next(filter(Path.is_file, candidates), None)
    if not path or named or workers.has_image:
        return None
    for_pip = declared.find_file(root, cwd)
    if not for_pip or project.home.is_conda_environment():
        return conda.read(path)
    is_part_of_it = not project.home.is_venv_of(root) and conda.installs(path, for_pip)
    return conda.read(path) if is_part_of_it else None


def _by_pixi(project: Project, manifest: Path, platform: str) -> RunPackages:
    root = project.root
    used = [root / file for file in files_used_by(root, project.cwd, project.command, project.sources)]
    recipe = pixi.recipe_of(manifest, root, project.command, project.sources, used, platform)
    return RunPackages(project.shown(manifest), [], recipe=_recipe(pixi=recipe))


def _by_conda(project: Project, file: conda.File) -> RunPackages:
    root = project.root
    recipe, installed = conda.as_it_is(file, root, project.sources)
    _, paths = declared.own_packages(root, project.cwd, _relative(project.sources, root), Installation(project.home))
    return RunPackages(project.shown(file.path), _without(installed, paths, root), recipe=_recipe(conda=recipe))


def _by_uv(project: Project, workers: Workers, conda_file: conda.File | None) -> RunPackages:
    root, cwd = project.root, project.cwd
    here = Installation(project.home)
    files = _relative(project.sources, root)
    own, paths = declared.own_packages(root, cwd, files, here)
    # The project's own list of packages counts unless the user has named one.
    found = (
        None if project.requirements or conda_file else declared.find_file(root, cwd, project.uv and project.command)
    )
    is_listed = bool(found or project.requirements)
    if workers.has_image and not is_listed:
        return RunPackages("those of the image", paths)

    used = _used(project, files, paths, here, workers)
    active = None
    if _repeats_conda(project, workers, found):
        active = conda.of_active(project.home, conda_file, here, used.imported)

    listing = _read_lists(project, found, conda_file, here, _may_replace(project, found, used))
    of_conda = active.provided if active else set()
    plan = planning.plan(Request(listing, used, own, of_conda, is_listed, root, workers), here)
    for note in plan.notes:
        log.warning("%s", note)
    return _packages_of(plan, project, workers, paths, active, here)._replace(is_for_python=used.has_python)


def _used(project: Project, files: set[str], paths: list[str], here: Installation, workers: Workers) -> imports.Used:
    """If workers build a package of the project, its setup.py may import others, such as torch or Cython."""
    root = project.root
    used = imports.used_by(project.command, root, project.cwd, files, paths, here)
    for source in (Path(package.source) for package in here.packages.values() if package.source):
        if workers.install and source.is_relative_to(root) and builds.is_compiled(source):
            used.possible.update(imports.used_by(["python", "setup.py"], root, source, files, paths, here).imported)
    return used


def _repeats_conda(project: Project, workers: Workers, found: Path | None) -> bool:
    """An image, a file of `-r` and a uv.lock each describe the whole environment."""
    is_described = workers.has_image or project.requirements or (found and found.name == "uv.lock")
    return workers.install and not is_described and project.home.is_conda_environment()


def _may_replace(project: Project, found: Path | None, used: imports.Used) -> bool:
    """Whether the installed versions may replace a list. They must suffice, and the user must not have named it."""
    if project.requirements or used.missing or project.has_uv_options():
        return False
    # `uv run` reads every other file by itself.
    return not project.uv or not found or found.name == "requirements.txt"


def _read_lists(
    project: Project, found: Path | None, conda_file: conda.File | None, here: Installation, may_replace: bool
) -> Listing:
    root, cwd = project.root, project.cwd
    files = [found] if found else [cwd / it for it in project.requirements]
    of_project = conda_file.path if conda_file else found
    shown = project.shown(of_project) if of_project else ", ".join(map(project.shown, files))
    wanted = FileRequirements(of_project.parent if of_project else cwd, root, here, project.uv)
    try:
        wanted.add(files, conda_file.of_pip if conda_file else [])
    except CiroError as error:
        if not may_replace:
            raise
        nothing = FileRequirements(cwd, root, here, None)
        return Listing(shown, nothing, f"{shown} cannot be read: {error.detail}", may_replace)
    why_installed = "" if shown or project.has_uv_options() else declared.why_no_file(root, cwd)
    return Listing(shown, wanted, why_installed, may_replace)


def _packages_of(
    plan: Plan, project: Project, workers: Workers, paths: list[str], active: conda.Active | None, here: Installation
) -> RunPackages:
    root = project.root
    own_builds = _builds(plan, project, workers, here)
    copied = [root / build["directory"] for build in own_builds if not build["is_editable"]]
    python = "" if workers.has_python or active else project.home.minor_version()
    recipe = _recipe(conda=active and active.recipe, python=python, fetched=plan.fetched.values(), own=own_builds)

    parts = {name: site_packages.load(name) for name in plan.parts}
    wheels = (wheel for entry in plan.fetched.values() for wheel in entry.get("wheels", []))
    has_compiled_wheel = any("-none-any.whl" not in wheel["url"] for wheel in wheels)
    return RunPackages(
        origin=_with_conda(plan.origin, active),
        paths=_without(copied, [*dict.fromkeys(paths + plan.paths)], root),
        files=[(cache.directory() / name / item["sha256"], item) for name in parts for item in parts[name].items],
        torch=plan.torch,
        count=sum(part.packages for part in parts.values()),
        is_compiled=has_compiled_wheel or any(part.is_compiled for part in parts.values()),
        recipe=recipe if any(recipe.values()) else None,
        fetched=len(plan.fetched),
        fetched_bytes=locks.download_bytes(plan.fetched),
        pins=[f"{name}=={entry['version']}" if "version" in entry else name for name, entry in plan.fetched.items()],
    )


def _builds(plan: Plan, project: Project, workers: Workers, here: Installation) -> list[Build]:
    """The project's packages that the worker compiles."""
    directories = [project.root / it for it in plan.compiled]
    if not workers.install:
        builds.check_sent(directories, project.root, project.sources)
        return []
    return [builds.build_of(it, project.root, project.cwd, project.sources, here) for it in directories]


def _with_conda(origin: str, active: conda.Active | None) -> str:
    if not active or active.file:
        return origin
    return "the active conda environment" + ("" if origin.startswith(planning.INSTALLED) else f" and {origin}")


def _recipe(
    *,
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


def _without(installed: Sequence[Path], paths: list[str], root: Path) -> list[str]:
    """The source of a package must not hide its installed copy, which has the compiled modules."""
    hiding = {path for directory in installed for path in (directory, directory / "src")}
    return [path for path in paths if root / path not in hiding]


def _relative(sources: Sequence[Path | str], root: Path) -> set[str]:
    prefix = os.path.join(root, "")
    return {it.removeprefix(prefix).replace(os.sep, "/") for it in map(str, sources) if it.startswith(prefix)}
