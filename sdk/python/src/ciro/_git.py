"""What git ignores. `src/cli/uploads/git.rs` does the same.

Invariants

* In a repository, git itself answers. The files `.gitignore` are read here only without a repository, or without git.
* If git fails in a repository, nothing is sent.
* The directory that is asked about does not count as ignored, since the user has named it.
"""

import os
import subprocess
from pathlib import Path
from typing import NamedTuple

from . import _ignore
from ._errors import CiroError
from ._ignore import Matcher, Pattern

# A hook has them, and they would make git answer for another repository than that of the directory.
_OF_HOOKS = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
# A repository's configuration could name a program for fsmonitor.
_GIT = ("git", "-c", "core.fsmonitor=", "--literal-pathspecs")
_LIST_IGNORED = ("ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory")


class Ignored(NamedTuple):
    """For the entries of one directory. Paths are absolute, and have forward slashes."""

    # Git's answer, without the entries of ignored directories. None if `patterns` decide.
    listed: frozenset[str] | None
    patterns: Matcher

    def has(self, path: str, is_directory: bool) -> bool:
        return bool(self.patterns.ignores(path, is_directory)) if self.listed is None else path in self.listed

    def entering(self, directory: str, has_repository: bool, is_link: bool = False) -> "Ignored":
        if has_repository and (listed := _listed_below(Path(directory))) is not None:
            return Ignored(listed, self.patterns)
        if self.listed is None:
            return Ignored(None, self.patterns.plus(_patterns_in(Path(directory), ".gitignore")))
        return ignored_in(Path(directory)) if is_link or has_repository or directory in self.listed else self


def ignored_in(directory: Path) -> Ignored:
    listed = _listed_below(directory)
    return Ignored(listed, Matcher(_patterns_down_to(directory) if listed is None else []))


def ignores(path: Path) -> bool:
    """Whether git ignores the path, or a directory above it."""
    return bool(ignored_among(path.parent, [Path(path.name)]))


def ignored_among(directory: Path, names: list[Path]) -> set[Path]:
    """As `ignores`, for paths from `directory`."""
    directory = directory.resolve()
    top = top_of(directory)
    if top and names and (listed := _listed(top, directory if names[1:] else directory / names[0], [])) is not None:
        return {name for name in names if not listed.isdisjoint(_names_up_to(top, directory / name))}
    return {name for name in names if _ignore.leave_out(_patterns_down_to((directory / name).parent), directory / name)}


def tracked_in(top: Path) -> set[str]:
    """The absolute paths of the repository's files, also in its submodules."""
    names = ask(top, "ls-files", "-z", "--recurse-submodules").split("\0")[:-1]
    return {f"{top.as_posix()}/{name}" for name in names}


def top_of(directory: Path) -> Path | None:
    return next((above for above in [directory, *directory.parents] if (above / ".git").exists()), None)


def has_changes(top: Path) -> bool | None:
    """A new file counts too. None if git could tell only by running a program that the repository names."""
    filters = ask(top, "config", "-z", "--name-only", "--get-regexp", r"^filter\.").split("\0")[:-1]
    if any("=" in key for key in filters):
        return None
    switched_off = [word for key in filters for word in ("-c", f"{key}=")]
    return bool(ask(top, *switched_off, "--no-optional-locks", "status", "--porcelain", "--ignore-submodules=dirty"))


def ask(directory: Path, *arguments: str) -> str:
    """Empty without a repository or without git, and after a failure."""
    try:
        return _run(directory, *arguments) or ""
    except CiroError:
        return ""


def _listed_below(directory: Path) -> frozenset[str] | None:
    real = directory.resolve()
    top = top_of(real)
    if top is None:
        return None
    names = _names_up_to(top, real)
    listed = _listed(top, real, [f"--exclude=!/{_ignore.escaped(name)}" for name in names])
    if listed is None:
        return None
    prefix = f"{names[0]}/" if names else ""
    return frozenset(f"{directory.as_posix()}/{name[len(prefix) :]}" for name in listed if name.startswith(prefix))


def _names_up_to(top: Path, path: Path) -> list[str]:
    """From `top`: the path, and the directories above it."""
    name = path.relative_to(top)
    return [it.as_posix() for it in [name, *name.parents][:-1]]


def _listed(top: Path, path: Path, options: list[str]) -> set[str] | None:
    # With a single path, git fails where all of a directory above it is ignored.
    answer = _run(top, *_LIST_IGNORED, *options, "--", path.relative_to(top).as_posix(), ".git")
    if answer is None:
        return None
    names = {name.removesuffix("/") for name in answer.split("\0")[:-1]}
    # Git also lists a directory that no pattern matches, if all its entries are ignored.
    return names - {name.rpartition("/")[0] for name in names}


def _run(top: Path, *arguments: str) -> str | None:
    """None without a repository, or without git."""
    variables = {name: value for name, value in os.environ.items() if name not in _OF_HOOKS} | {"LC_ALL": "C"}
    try:
        done = subprocess.run([*_GIT, *arguments], cwd=top, env=variables, input=b"", capture_output=True)
    except FileNotFoundError:
        return None
    if not done.returncode:
        return os.fsdecode(done.stdout)
    if b"not a git repository" in done.stderr or b"invalid gitfile" in done.stderr:
        return None
    raise CiroError("git_failed", f"git cannot tell what it ignores in {top}", os.fsdecode(done.stderr).strip())


def _patterns_down_to(directory: Path) -> list[Pattern]:
    top = top_of(directory) or directory
    configuration = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
    patterns = _patterns_in(top, configuration / "git/ignore") + _patterns_in(top, ".git/info/exclude")
    for above in reversed([directory, *directory.parents]):
        if above.is_relative_to(top):
            patterns += _patterns_in(above, ".gitignore")
    return patterns


def _patterns_in(directory: Path, name: str | Path) -> list[Pattern]:
    try:
        return _ignore.parse((directory / name).read_bytes(), directory)
    except (FileNotFoundError, NotADirectoryError):
        return []
