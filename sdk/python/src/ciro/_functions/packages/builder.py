"""Provides the files of a release that has no wheel, if it is pure Python.

The client's own installation is copied if it is that release. Otherwise uv builds it, which runs the package's code as
`pip install` does. The build gets no compiler, so a compiled package fails soon, and one with optional extensions does
without them.
"""

import importlib.metadata
import json
import os
import re
import sys
import tempfile
from pathlib import Path

from ..._transport import log
from ..._uploads import digest_of
from . import cache, installed, pure
from .indexes import Uv, UvFailed, without_credentials
from .requirements import Requirements

_NO_COMPILERS = dict.fromkeys(["CC", "CXX", "FC", "CUDACXX", "RUSTC", "CARGO"], "false")
# The lines of a failed build that a message repeats.
_LINES_MAX = 8


class Builder:
    """`locked` has the hashes of the lock files."""

    def __init__(self, wanted: Requirements, uv: Uv, locked: str, draft: Path) -> None:
        self._wanted, self._uv, self._locked, self._draft = wanted, uv, locked, draft
        self._provided: dict[str, str] = {}

    def provide(self, name: str, version: str | None, url: str | None) -> str:
        """Returns the name of a directory in the cache. An error starts as uv's own for a failed build does."""
        release = f"{name} @ {url}" if url else f"{name}=={version}"
        if release not in self._provided:
            tree = Path(tempfile.mkdtemp(dir=self._draft))
            try:
                if not _copy_installed(name, version, url, tree):
                    self._build(name, release, tree)
            except (UvFailed, pure.Compiled) as error:
                reason = f"it has the compiled file {error}" if isinstance(error, pure.Compiled) else _end_of(error)
                raise UvFailed(f"Failed to build `{without_credentials(release)}` as pure Python: {reason}") from None
            self._provided[release] = _keep(tree)
        return self._provided[release]

    def _build(self, name: str, release: str, tree: Path) -> None:
        log.warning("building %s here, because it has no wheel", without_credentials(release))
        work = Path(tempfile.mkdtemp(dir=self._draft))
        options = [line for line in self._wanted.lines if line.startswith("-")]
        hashed = [line for line in self._wanted.lines if "--hash" in line and _name_in(line) == name]
        (work / "release.in").write_text("\n".join([*options, *(hashed or [release])]), "utf-8")
        (work / "locked.txt").write_text(self._locked, "utf-8")
        files: list[str | Path] = ["--requirements", work / "release.in", "--constraints", work / "locked.txt"]
        # The user's own installations must not get a wheel without its extensions from uv's cache.
        flags = ["--no-deps", "--no-cache", "--python", sys.executable]
        self._uv.run("pip", "install", *files, *flags, "--target", work / "site", env=_NO_COMPILERS)
        for built in importlib.metadata.distributions(path=[str(work / "site")]):
            pure.copy(installed.Installed(built.version, False, None, built), name, pure.files_of(built), tree)


def _copy_installed(name: str, version: str | None, url: str | None, tree: Path) -> bool:
    package = installed.everything().get(name)
    if not package or package.directory:
        return False
    if url:
        origin = json.loads(package.distribution.read_text("direct_url.json") or "{}")
        commit = origin.get("vcs_info", {}).get("commit_id")
        is_same = f"@{commit}" in url if commit else origin.get("url") == url
    else:
        is_same = package.version == version and (not package.is_direct or installed.is_of_conda(package))
    files = pure.files_of(package.distribution) if is_same else {}
    try:
        if files:
            pure.copy(package, name, files, tree)
    except pure.Compiled:
        return False
    return bool(files)


def _keep(tree: Path) -> str:
    """The directory is named by its content."""
    digests = {}
    for path in filter(Path.is_file, tree.rglob("*")):
        with path.open("rb") as file:
            digests[path.relative_to(tree).as_posix()] = digest_of(file), os.access(path, os.X_OK)
    name = cache.key("built", digests)
    cache.keep(tree, name)
    return name


def _name_in(line: str) -> str:
    return installed.normalized(re.split(r"[^\w.-]", line)[0])


def _end_of(error: Exception) -> str:
    lines = [line for line in str(error).partition("hint:")[0].splitlines() if line.strip()]
    return "\n".join(["", *lines[-_LINES_MAX:]])
