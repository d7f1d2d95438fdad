"""Provides the files of a release that has no wheel, if it is pure Python.

The client's own installation is copied if it is that release. Otherwise uv builds it, which runs the package's code as
`pip install` does. The build gets no compiler, so a compiled package fails soon, and one with optional extensions does
without them.
"""

import importlib.metadata
import os
import re
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from .._own_files import name_for
from .._transport import log
from .._uploads import digest_of
from . import cache, installed, locks, pure
from .indexes import Uv, UvFailed, without_credentials
from .installed import Installed
from .locks import Entry
from .requirements import Requirements

# Each of these compilers is replaced by the program `false`, which a failed build then names.
_NO_COMPILERS = dict.fromkeys(["CC", "CXX", "FC", "CUDACXX", "RUSTC", "CARGO"], "false")
_COMPILER_WAS_CALLED = re.compile("""['"`]false['"`]""")
# How uv names a release that it could not build. It may wrap its lines.
_NOT_BUILT = re.compile(r"Failed\s+to\s+(?:download\s+and\s+)?build\s+`(?P<release>(?P<name>[\w.-]+)(?:==|\s+@)[^`]*)`")


class Failure(NamedTuple):
    """A release could not be built."""

    package: str
    # One sentence, in place of the build's whole output.
    text: str


class Builder:
    def __init__(self, wanted: Requirements, uv: Uv, here: Mapping[str, Installed], python: str, draft: Path) -> None:
        self._wanted = wanted
        self._uv = uv
        self._here = here
        self._python = python
        self._draft = draft

    def provide(self, entry: Entry) -> str:
        """Returns the name of a directory in the cache. `failure_in` explains an error."""
        # The builders of one run share their draft, so that each release is built only once.
        note = self._draft / name_for(entry)
        if not note.exists():
            note.write_text(_keep(self._files_of(entry)))
        return note.read_text()

    def _files_of(self, entry: Entry) -> Path:
        tree = Path(tempfile.mkdtemp(dir=self._draft))
        if _copy_installed(entry, self._here.get(entry["name"]), tree):
            return tree
        release = without_credentials(locks.release_of(entry))
        log.warning("building %s here, because it has no wheel", release)
        # uv also builds while it resolves, so these errors begin as its own do.
        try:
            self._build(entry, tree)
        except UvFailed as error:
            raise UvFailed(f"Failed to build `{release}`\n{error}") from None
        except pure.Compiled as file:
            raise UvFailed(f"Failed to build `{release}`\nerror: it has the compiled file {file}") from None
        return tree

    def _build(self, entry: Entry, tree: Path) -> None:
        work = Path(tempfile.mkdtemp(dir=self._draft))
        lock, site = work / "pylock.toml", work / "site"
        if "directory" in entry:
            entry = {**entry, "directory": {**entry["directory"], "editable": False}}
        lock.write_text(locks.text_of([entry]), "utf-8")
        # The user's own installations must not get a wheel without its extensions from uv's cache.
        flags = ["--preview-features=pylock", "--no-cache", "--python", self._python]
        variables = self._wanted.index_variables() | _NO_COMPILERS
        self._uv.run("pip", "install", "--requirements", lock, "--target", site, *flags, env=variables)
        for built in importlib.metadata.distributions(path=[str(site)]):
            package = Installed(built.version, is_direct=False, directory=None, distribution=built)
            pure.copy(package, entry["name"], pure.files_of(built), tree)


def failure_in(error: UvFailed) -> Failure | None:
    """None if the error is not that of a build. uv tells that only in its text."""
    found = _NOT_BUILT.search(str(error))
    if not found or error.is_of_the_network():
        return None
    text = f"{found['release']} has no wheel, and cannot be built as pure Python: {_reason_in(str(error))}"
    return Failure(found["name"], text)


def _reason_in(output: str) -> str:
    """The last error before uv's hints is the most specific one."""
    if _COMPILER_WAS_CALLED.search(output):
        return "it needs a compiler"
    lines = output.partition("hint:")[0].strip().splitlines()
    errors = [line for line in lines if re.search("[Ee]rror:", line)]
    return (errors or lines)[-1].strip().removeprefix("error: ")


def _copy_installed(entry: Entry, package: Installed | None, tree: Path) -> bool:
    """Returns false unless the client has this very release, and it is pure Python."""
    if not package or not _is_release(package, entry):
        return False
    files = pure.files_of(package.distribution)
    if not files or pure.compiled_among(package, files):
        return False
    pure.copy(package, entry["name"], files, tree)
    return True


def _is_release(package: Installed, entry: Entry) -> bool:
    """An editable package is no release, since its files change."""
    if package.directory:
        return False
    if "vcs" in entry:
        return bool(installed.checkout_of(package).get("commit-id") == entry["vcs"]["commit-id"])
    if locks.is_from_index(entry):
        return package.version == entry["version"] and installed.is_from_index(package)
    return locks.release_of(entry) == f"{entry['name']} @ {installed.origin_of(package.distribution).get('url')}"


def _keep(tree: Path) -> str:
    """Moves the directory into the cache, and returns its name there, which follows from its content."""
    digests = {}
    for path in filter(Path.is_file, tree.rglob("*")):
        with path.open("rb") as file:
            digests[path.relative_to(tree).as_posix()] = digest_of(file), os.access(path, os.X_OK)
    name = name_for("built", digests)
    cache.keep(tree, name)
    return name
