"""Follows a run's recipe. Each step is an entry of the store, so a later run with that step starts no tool.

Invariant: what a step writes into the project, such as a compiled module, is kept with its entry. Each run gets a copy,
which is no result.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

from . import layout
from .plan import PROJECT, Build, Conda, Installed, Pixi, Recipe
from .store import Store
from .tools import Failed, Tools

_SITE, _PREFIX, _WRITTEN = "site", "env", "written"
# No save takes a file of that name.
_CONDA_FILE = ".env.ciro.yml"
_TASK_CACHE = "task-cache-v0"
_SHEBANG = re.compile(rb"\A(#!.*python.*\n|#!/bin/sh\n'''exec' .*\n' '''\n)")


class Installer:
    """`variables` are the command's, without those of the user."""

    def __init__(self, outputs: str, project: str, variables: dict[str, str], say: Callable[[str], None]) -> None:
        self._outputs = outputs
        self._project = project
        self._variables = variables
        self._say = say
        self._store = Store(variables["XDG_CACHE_HOME"], say)
        self._tools = Tools(self._store, variables, say)
        self._has_installed = False

    def follow(self, recipe: Recipe, sent: str, of_user: dict[str, str]) -> Installed:
        """`sent` is the directory of the packages from the client. Builds get the variables in `of_user`."""
        began = time.monotonic()
        variables = self._variables
        python: str | None = None
        if recipe["pixi"]:
            variables = self._with_pixi(recipe["pixi"])
        elif recipe["conda"]:
            variables = self._with_conda(recipe["conda"], of_user)
        else:
            python = self._python(recipe["python"]) if recipe["python"] else os.path.realpath(sys.executable)
        builder = _Builder(self._tools, python or f"{variables['CONDA_PREFIX']}/bin/python", variables, of_user)
        sites = [sent, *self._of_locks(recipe, builder, sent)]
        for build in recipe["builds"]:
            sites.insert(0, self._built(build, builder, sites))
        if uv := self._tools.directory_if_present("uv"):
            variables = {**variables, "PATH": f"{variables['PATH']}:{uv}"}
        if self._has_installed:
            self._say(f"the installation took {time.monotonic() - began:.0f} s; this worker keeps it for later runs")
        return Installed(python, sites, variables)

    def _provide(self, kind: str, identity: object, what: str, fill: Callable[[str], None]) -> str:
        def make(entry: str) -> None:
            self._has_installed = True
            self._say(f"installing {what}")
            try:
                fill(entry)
            except (Failed, OSError) as error:
                if "No space left on device" in str(error):
                    self._store.drop_downloads()
                raise

        return self._store.provide(kind, identity, make)

    def _provide_with_project(self, kind: str, identity: object, what: str, fill: Callable[[str], None]) -> str:
        """For a step that reads the project, and may write to it. Its packages may name the project's path."""
        project = os.path.join(self._outputs, PROJECT)

        def fill_and_keep(entry: str) -> None:
            before = dict(_versions(project))
            try:
                fill(entry)
            finally:
                written = [name for name, version in _versions(project) if before.get(name) != version]
                layout.list_as_sent(self._outputs, [f"{PROJECT}/{name}" for name in written])
            _copy(written, project, os.path.join(entry, _WRITTEN))

        entry = self._provide(kind, [identity, self._project], what, fill_and_keep)
        names = [name for name, _ in _versions(os.path.join(entry, _WRITTEN))]
        _copy(names, os.path.join(entry, _WRITTEN), project)
        layout.list_as_sent(self._outputs, [f"{PROJECT}/{name}" for name in names])
        return entry

    def _python(self, version: str) -> str:
        def fill(entry: str) -> None:
            self._create(entry, ["--channel=conda-forge", f"python={version}", "pip"], entry, {})

        return os.path.join(self._provide("python", version, f"Python {version}", fill), _PREFIX, "bin/python")

    def _create(self, entry: str, arguments: list[str], directory: str, variables: dict[str, str]) -> None:
        options = ["--yes", "--no-rc", "--channel-priority=flexible", "--prefix", os.path.join(entry, _PREFIX)]
        self._tools.run("micromamba", ["create", *options, *arguments], directory, variables)

    def _with_conda(self, conda: Conda, of_user: dict[str, str]) -> dict[str, str]:
        def fill(entry: str) -> None:
            # The lines for pip name paths from the file's directory.
            file = os.path.join(self._project, conda["directory"], _CONDA_FILE)
            _write(file, conda["file"])
            try:
                self._create(
                    entry, ["--file", file], os.path.dirname(file), {**_for_builds(of_user), "PIP_NO_INPUT": "1"}
                )
            finally:
                os.unlink(file)
            _keep_user_site(f"{glob.escape(entry)}/{_PREFIX}")

        # The solver chooses builds for CUDA only where it finds a GPU.
        identity = [conda["file"], conda["stamp"], _has_gpu(), _for_builds(of_user)]
        provide = self._provide_with_project if conda["stamp"] else self._provide
        prefix = os.path.join(provide("conda", identity, "the environment with micromamba", fill), _PREFIX)
        hook = [self._tools.path_of("micromamba"), "shell", "activate", "--no-rc", "--shell=bash", prefix]
        return {**_activated(hook, self._variables), **conda["variables"]}

    def _with_pixi(self, pixi: Pixi) -> dict[str, str]:
        manifest = os.path.join(self._project, pixi["manifest"])
        # pixi notes each task that has run. Those notes belong to this run's files.
        task_cache = os.path.join(self._project, ".pixi", _TASK_CACHE)
        os.makedirs(task_cache, exist_ok=True)
        chosen = [f"--environment={name}" for name in pixi["environments"]]

        def fill(entry: str) -> None:
            _write(os.path.join(entry, "config.toml"), f"detached-environments = {json.dumps(f'{entry}/{_PREFIX}')}")
            self._tools.run(
                "pixi", ["install", "--manifest-path", manifest, *chosen], self._project, {"PIXI_HOME": entry}
            )
            _keep_user_site(f"{glob.escape(entry)}/{_PREFIX}/*/envs/*")
            for workspace in glob.glob(f"{glob.escape(entry)}/{_PREFIX}/*"):
                os.symlink(task_cache, os.path.join(workspace, _TASK_CACHE))

        entry = self._provide_with_project("pixi", pixi, "the environment with pixi", fill)
        program = self._tools.path_of("pixi")
        # With these, `pixi run` in the command finds the environments, and fails for one that the entry lacks.
        as_it_is = {"PIXI_HOME": entry, "PIXI_FROZEN": "true"}
        path = {"PATH": f"{self._variables['PATH']}:{os.path.dirname(program)}"}
        hook = [program, "shell-hook", "--as-is", "--shell=bash", "--manifest-path", manifest, chosen[0]]
        return _activated(hook, {**self._variables, **as_it_is, **path})

    def _of_locks(self, recipe: Recipe, builder: _Builder, sent: str) -> list[str]:
        """A build may import the packages that have wheels."""

        def fill(entry: str) -> None:
            site = os.path.join(entry, _SITE)
            for lock in filter(None, [recipe["wheels"], recipe["sources"]]):
                _write(os.path.join(self._store.temporary, "pylock.toml"), lock)
                builder.install(["--requirements", "pylock.toml"], site, [sent, site], {})

        if not (count := f"\n{recipe['wheels']}\n{recipe['sources']}".count("\n[[packages]]\n")):
            return []
        identity = [recipe["wheels"], recipe["sources"], builder.identity(bool(recipe["sources"]))]
        return [os.path.join(self._provide("lock", identity, f"{count} package{'s' * (count > 1)}", fill), _SITE)]

    def _built(self, build: Build, builder: _Builder, sites: list[str]) -> str:
        directory = os.path.normpath(os.path.join(self._project, build["directory"]))

        def fill(entry: str) -> None:
            # uv would not notice that a source file has changed.
            arguments = ["--no-deps", "--no-sources", "--reinstall", *["--editable"] * build["is_editable"], directory]
            version = {"SETUPTOOLS_SCM_PRETEND_VERSION": build["version"]}
            builder.install(arguments, os.path.join(entry, _SITE), sites, version)

        what = "the project" if build["directory"] == "." else f"{build['directory']}/"
        entry = self._provide_with_project("build", [build, sites, builder.identity(True)], what, fill)
        return os.path.join(entry, _SITE)


class _Builder:
    """Runs uv for the run's Python. `activated` may name the compilers of a conda environment."""

    def __init__(self, tools: Tools, python: str, activated: dict[str, str], of_user: dict[str, str]) -> None:
        self._tools = tools
        self._python = python
        self._of_user = _for_builds(of_user)
        self._variables = {**activated, **tools.variables, "PATH": activated["PATH"], **self._of_user}

    def identity(self, compiles: bool) -> object:
        return [self._python, sys.version, [_has_gpu(), self._of_user] if compiles else []]

    def install(self, arguments: list[str], site: str, visible: list[str], variables: dict[str, str]) -> None:
        """A build sees the packages in `visible` behind those that it declares, since a setup.py may import torch."""
        temporary = self._variables["TMPDIR"]
        added = "".join(f"site.addsitedir({it!a})\n" for it in visible)
        _write(os.path.join(temporary, "sitecustomize.py"), f"import site\n{added}")
        options = ["--no-config", "--preview-features=pylock", "--link-mode=hardlink", "--python", self._python]
        of_builds = {
            "PYTHONPATH": temporary,
            "PATH": ":".join([self._variables["PATH"], *(f"{it}/bin" for it in visible)]),
        }
        command = ["pip", "install", *options, "--target", site, *arguments]
        self._tools.run("uv", command, temporary, {**self._variables, **of_builds, **variables})
        _free_scripts(site)


def _keep_user_site(prefixes: str) -> None:
    """The run's further packages are there, and stay so with PYTHONNOUSERSITE or `python -s`. Takes a pattern."""
    for packages in glob.glob(f"{prefixes}/lib/python3*/site-packages"):
        line = "import site; site.ENABLE_USER_SITE or site.addsitedir(site.getusersitepackages())\n"
        _write(os.path.join(packages, "ciro.pth"), line)


def _for_builds(of_user: dict[str, str]) -> dict[str, str]:
    """Others, such as a seed, must not make each run build again."""
    pattern = r"(\w*_)?(CUDA|CMAKE|NVCC)(_\w*)?|\w*FLAGS|CC|CXX|MAX_JOBS|\w*BUILD\w*"
    return {name: of_user[name] for name in sorted(of_user) if re.fullmatch(pattern, name) and "VISIBLE" not in name}


def _has_gpu() -> bool:
    return os.environ.get("CIRO_GPUS", "0") != "0"


def _activated(hook: list[str], variables: dict[str, str]) -> dict[str, str]:
    """`hook` prints the lines of shell that activate an environment."""
    script = 'lines=$("$@") && { eval "$lines" >&2; exec env -0; }'
    options = {"env": variables, "stdin": subprocess.DEVNULL, "capture_output": True}
    done = subprocess.run(["bash", "-c", script, "bash", *hook], **options)  # type: ignore[call-overload]
    if done.returncode:
        raise Failed(f"the environment cannot be activated: {os.fsdecode(done.stderr)}")
    pairs = (os.fsdecode(it).partition("=") for it in done.stdout.split(b"\0")[:-1])
    return {name: value for name, _, value in pairs if name not in ("_", "SHLVL")}


def _free_scripts(site: str) -> None:
    """They must start the run's Python, which also has the project and the other packages."""
    for path in filter(os.path.isfile, glob.glob(os.path.join(glob.escape(site), "bin", "*"))):
        with open(path, "rb") as file:
            start = _SHEBANG.match(file.read(4096))
            file.seek(start.end() if start else 0)
            rest = file.read() if start else None
        if rest is not None:
            # It may be a link into uv's cache.
            os.unlink(path)
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o755), "wb") as script:
                script.write(b"#!/usr/bin/env python3\n" + rest)


def _versions(directory: str) -> Iterator[tuple[str, tuple[int, int]]]:
    """The name of each file below the directory, with its size and its time."""
    for below, directories, names in os.walk(directory):
        directories[:] = [it for it in directories if it not in ("__pycache__", ".pixi", ".git")]
        for path in (os.path.join(below, name) for name in names):
            if not os.path.islink(path):
                about = os.stat(path)
                yield path[len(directory) + 1 :], (about.st_size, about.st_mtime_ns)


def _copy(names: list[str], source: str, to: str) -> None:
    for name in names:
        path = os.path.join(to, name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        shutil.copy2(os.path.join(source, name), path)
        os.chmod(path, os.stat(path).st_mode | 0o200)


def _write(path: str, text: str) -> None:
    with open(path, "w", encoding="utf-8") as file:
        file.write(text)
