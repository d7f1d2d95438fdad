"""Provides the files of a release that has no wheel, if it is pure Python.

The client's own installation is copied if it is that release. Otherwise uv builds it, which runs the package's code as
`pip install` does. The build gets no compiler, so a compiled package fails soon, and one with optional extensions does
without them.
"""

import importlib.metadata
import json
import os
import re
import tempfile
from collections.abc import Mapping
from pathlib import Path

from .._own_files import name_for
from .._transport import log
from .._uploads import digest_of
from . import cache, installed, locks, pure
from .indexes import Uv, UvFailed, without_credentials
from .installed import Installed
from .locks import Entry
from .requirements import Requirements

_NO_COMPILERS = dict.fromkeys(["CC", "CXX", "FC", "CUDACXX", "RUSTC", "CARGO"], "false")
# How uv names a release that it could not build.
_NOT_BUILT = re.compile(r"Failed\s+to\s+(?:download\s+and\s+)?build\s+`(([\w.-]+)(?:==|\s+@)[^`]*)`")


class Builder:
    def __init__(self, wanted: Requirements, uv: Uv, here: Mapping[str, Installed], python: str, draft: Path) -> None:
        self._wanted = wanted
        self._uv = uv
        self._here = here
        self._python = python
        self._draft = draft

    def provide(self, entry: Entry) -> str:
        """Returns the name of a directory in the cache. An error starts as uv's own for a failed build does."""
        release = without_credentials(locks.release_of(entry))
        # A run resolves more than once with the same draft.
        known = self._draft / name_for(entry)
        if not known.exists():
            tree = Path(tempfile.mkdtemp(dir=self._draft))
            try:
                if not _copy_installed(entry, self._here.get(entry["name"]), tree):
                    log.warning("building %s here, because it has no wheel", release)
                    self._build(entry, tree)
            except UvFailed as error:
                raise UvFailed(f"Failed to build `{release}`\n{error}") from None
            except pure.Compiled as file:
                raise UvFailed(f"Failed to build `{release}`\nerror: it has the compiled file {file}") from None
            known.write_text(_keep(tree))
        return known.read_text()

    def _build(self, entry: Entry, tree: Path) -> None:
        work = Path(tempfile.mkdtemp(dir=self._draft))
        as_copy = {"directory": entry["directory"] | {"editable": False}} if "directory" in entry else {}
        (work / "pylock.toml").write_text(locks.text_of([entry | as_copy]), "utf-8")
        # The user's own installations must not get a wheel without its extensions from uv's cache.
        flags = ["--preview-features=pylock", "--no-cache", "--python", self._python]
        variables = self._wanted.index_variables() | _NO_COMPILERS
        files: list[str | Path] = ["--requirements", work / "pylock.toml", "--target", work / "site"]
        self._uv.run("pip", "install", *files, *flags, env=variables)
        for built in importlib.metadata.distributions(path=[str(work / "site")]):
            pure.copy(Installed(built.version, False, None, built), entry["name"], pure.files_of(built), tree)


def failure_in(error: UvFailed) -> tuple[str, str] | None:
    """If a build has failed: the package's name, and a sentence in place of the build's whole output."""
    failed = _NOT_BUILT.search(str(error))
    if not failed or error.is_of_the_network():
        return None
    lines = str(error).partition("hint:")[0].strip().splitlines()
    last = next((it for it in reversed(lines) if re.search("[Ee]rror:", it)), lines[-1])
    reason = "it needs a compiler" if re.search("""['"`]false['"`]""", str(error)) else last.strip()
    return failed[2], f"{failed[1]} has no wheel, and cannot be built as pure Python: {reason.removeprefix('error: ')}"


def _copy_installed(entry: Entry, package: Installed | None, tree: Path) -> bool:
    if not package or package.directory:
        return False
    name = entry["name"]
    if "vcs" in entry:
        is_same = installed.checkout_of(package).get("commit-id") == entry["vcs"]["commit-id"]
    elif locks.is_from_index(entry):
        is_same = package.version == entry["version"] and (not package.is_direct or installed.is_of_conda(package))
    else:
        origin = json.loads(package.distribution.read_text("direct_url.json") or "{}")
        is_same = locks.release_of(entry) == f"{name} @ {origin.get('url')}"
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
    name = name_for("built", digests)
    cache.keep(tree, name)
    return name
