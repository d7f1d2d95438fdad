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
# How uv names a release that it could not build.
_NOT_BUILT = re.compile(r"Failed\s+to\s+(?:download\s+and\s+)?build\s+`(([\w.-]+)(?:==|\s+@)[^`]*)`")


class Builder:
    """`locked` has the hashes of the lock files."""

    def __init__(self, wanted: Requirements, uv: Uv, locked: str, draft: Path) -> None:
        self._wanted, self._uv, self._locked, self._draft = wanted, uv, locked, draft

    def provide(self, name: str, version: str | None, url: str | None) -> str:
        """Returns the name of a directory in the cache. An error starts as uv's own for a failed build does."""
        release = f"{name} @ {url}" if url else f"{name}=={version}"
        # A run resolves more than once with the same draft.
        known = self._draft / cache.key(release)
        if not known.exists():
            tree = Path(tempfile.mkdtemp(dir=self._draft))
            try:
                if not _copy_installed(name, version, url, tree):
                    self._build(name, release, tree)
            except UvFailed as error:
                raise UvFailed(f"Failed to build `{without_credentials(release)}`\n{error}") from None
            except pure.Compiled as file:
                reason = f"error: it has the compiled file {file}"
                raise UvFailed(f"Failed to build `{without_credentials(release)}`\n{reason}") from None
            known.write_text(_keep(tree))
        return known.read_text()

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


def failure_in(error: UvFailed) -> tuple[str, str] | None:
    """If a build has failed: the package's name, and a sentence in place of the build's whole output."""
    failed = _NOT_BUILT.search(str(error))
    if not failed or error.is_of_the_network():
        return None
    lines = str(error).partition("hint:")[0].strip().splitlines()
    last = next((it for it in reversed(lines) if re.search("[Ee]rror:", it)), lines[-1])
    reason = "it needs a compiler" if re.search("""['"`]false['"`]""", str(error)) else last.strip()
    return failed[2], f"{failed[1]} has no wheel, and cannot be built as pure Python: {reason.removeprefix('error: ')}"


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
