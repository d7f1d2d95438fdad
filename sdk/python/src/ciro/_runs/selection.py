"""Decides which files of a project a run gets, and which of them are data.

Invariants

* `.ciroignore`, `--exclude` and the private names win over everything else.
* What git ignores, and what a link out of the project leads to, goes only if `--data` or a `!` pattern asks
  for it, or if only known workers can get it.

Names are paths below the job's `outputs`, with forward slashes. This reads no file's content, and must stay quick for
some ten thousand files.
"""

import dataclasses
import os
import shutil
import stat
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from .. import _ignore, _tree
from .._errors import CiroError
from .._ignore import Matcher
from .on_worker._ciro_run.plan import HOME, PROJECT, SOURCE_SUFFIXES, Head
from .on_worker._ciro_run.plan import is_private as is_private_name
from .own_view import Lab

_DATA_NAMES = ("data", "dataset", "datasets")
_ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")
# An ignored path that an argument names may be last week's results, which the command replaces. So it is copied as code
# is, unless it is larger than this.
_COPIED_FILES_MAX, _COPIED_BYTES_MAX = 1000, 4 << 30


class Entry(NamedTuple):
    name: str
    path: str
    about: os.stat_result

    def size(self) -> int:
        return self.about.st_size if stat.S_ISREG(self.about.st_mode) else 0

    def is_file(self) -> bool:
        return stat.S_ISREG(self.about.st_mode)


class Data(NamedTuple):
    """An option `--data`."""

    source: Path
    # Where it would lie on this machine if it had its place in the run.
    place: Path


@dataclasses.dataclass
class Selection:
    # Copied, so the command can change it.
    code: list[Entry] = dataclasses.field(default_factory=list)
    # Read-only, by the name of its top.
    data: dict[str, list[Entry]] = dataclasses.field(default_factory=dict)
    left_out: list[str] = dataclasses.field(default_factory=list)
    # The arguments and data directories of which something is left out only because strangers could read it.
    withheld: list[str] = dataclasses.field(default_factory=list)
    # The targets of the links into the lab's directories.
    links: dict[str, str] = dataclasses.field(default_factory=dict)


def root_here() -> Path:
    """The git repository, or else the current directory."""
    here = Path.cwd()
    return next((above for above in [here, *here.parents] if (above / ".git").exists()), here)


def find_root() -> Path:
    root = root_here()
    if Path.home().resolve().is_relative_to(root):
        detail = f"the project would be all of {root}, which has your home directory"
        raise CiroError("home_directory", detail, "Change to the project's own directory, or run `git init` in it.")
    return root


def data_of(option: str, root: Path) -> Data:
    """Reads `[NAME=]PATH`. Unnamed, a path in or beside the project keeps its place, and another its last part."""
    name, equals, text = option.partition("=")
    if not equals or os.path.exists(option):
        name, text = "", option
    source = Path(os.path.abspath(os.path.expanduser(text)))
    if not source.exists():
        raise CiroError("no_data", f"--data names {text}, which does not exist")
    keeps_place = source.is_relative_to(root) or (source.is_relative_to(root.parent) and not os.path.isabs(text))
    place = source if keeps_place and not name else Path(os.path.abspath(name or source.name))
    is_taken = os.path.exists(place) and not place.samefile(source)
    is_reserved = not place.is_relative_to(root) and name_of(place, root).partition("/")[0] in (PROJECT, HOME, "..")
    if is_taken or is_reserved or root.is_relative_to(place) or root.is_relative_to(source):
        hint = "Name a directory that does not hold the project, and give it a free name: --data NAME=PATH."
        raise CiroError("no_data", f"--data {option} cannot take the place of {place}", hint)
    return Data(source, place)


def name_of(place: Path, root: Path) -> str:
    if place.is_relative_to(root):
        return (PROJECT / place.relative_to(root)).as_posix()
    return Path(os.path.relpath(place, root.parent)).as_posix()


def shown(name: str) -> str:
    """As a path from the project's root."""
    return name.removeprefix(f"{PROJECT}/") if name.startswith(f"{PROJECT}/") else f"../{name}"


def select(
    root: Path, named: Sequence[Path], data: Sequence[Data], exclude: Sequence[str], is_private: bool, lab: Lab
) -> Selection:
    """`named` are the paths in the command. `is_private`: only admitted or trusted workers can get the run."""
    walk = _Walk(root, named, data, exclude, is_private, lab)
    of_git = Matcher(_global_patterns(root) + _tree.patterns_of_repository(root))
    walk.directory(root.as_posix(), PROJECT, _Rules(_own_rules(root, root), of_git, parents=(_identity(root.stat()),)))
    for source, place in data:
        name = name_of(place, root)
        walk.entry(source.as_posix(), name, _Rules(_own_rules(source.parent, root), None, data=name), is_link=False)
    return walk.selection


def _own_rules(directory: Path, root: Path) -> Matcher:
    """The defaults, and the files `.ciroignore` of the project from its root down to `directory`."""
    patterns = _ignore.parse(_tree.PRIVATE + b"\n" + _tree.LOCAL, directory)
    for above in reversed([directory, *directory.parents]):
        if above.is_relative_to(root):
            patterns += _tree.patterns_in(above, ".ciroignore")
    return Matcher(patterns)


class _Rules(NamedTuple):
    """What holds in one directory."""

    own: Matcher
    # None if git's rules no longer count.
    of_git: Matcher | None
    # Git ignores the directory, which is entered only for the files that are wanted in it.
    is_ignored: bool = False
    # The name of the data directory that it belongs to.
    data: str = ""
    # The directories above, by which a link that leads in a circle is found.
    parents: tuple[tuple[int, int], ...] = ()


def _identity(about: os.stat_result) -> tuple[int, int]:
    return about.st_dev, about.st_ino


class _Walk:
    def __init__(
        self,
        root: Path,
        named: Sequence[Path],
        data: Sequence[Data],
        exclude: Sequence[str],
        is_private: bool,
        lab: Lab,
    ) -> None:
        self.selection = Selection()
        self._root, self._is_private, self._lab = root, is_private, lab
        self._excluded = Matcher(_tree.parse_exclude(exclude, root))
        self._named = {name_of(path, root) for path in [*named, Path.cwd()]}
        self._given = {name_of(it.place, root) for it in data}
        self._tracked = _tracked_names(root)
        self._above_wanted = _directories_above(self._tracked | self._named)

    def directory(self, path: str, name: str, rules: _Rules) -> None:
        children = {child.name: child.is_symlink() for child in os.scandir(path)}
        if ".ciroignore" in children and name != PROJECT:
            rules = rules._replace(own=rules.own.plus(_tree.patterns_in(Path(path), ".ciroignore")))
        if ".gitignore" in children and rules.of_git:
            rules = rules._replace(of_git=rules.of_git.plus(_tree.patterns_in(Path(path), ".gitignore")))
        for child in sorted(children):
            if (below := f"{name}/{child}") not in self._given:
                self.entry(f"{path}/{child}", below, rules, children[child])

    def entry(self, path: str, name: str, rules: _Rules, is_link: bool) -> None:
        if is_link and rules.data not in self._given and (target := self._target_in_lab(path)):
            if not (self._excluded.ignores(path, True) or rules.own.ignores(path, True)):
                return self.selection.links.update({name: target})
        try:
            entry = Entry(name, path, os.stat(path))
        except OSError:
            return self._leave_out(name)
        is_directory = stat.S_ISDIR(entry.about.st_mode)
        verdict = self._excluded.ignores(path, is_directory) if self._excluded.patterns else None
        verdict = rules.own.ignores(path, is_directory) if verdict is None else verdict
        if verdict or not (is_directory or entry.is_file()) or (is_link and _leads_to_private_name(path)):
            return self._leave_out(name)
        if is_directory and (_identity(entry.about) in rules.parents or (verdict is None and _is_environment(path))):
            return self._leave_out(name)
        if is_directory and not rules.data and name.rpartition("/")[2].lower() in _DATA_NAMES:
            rules = rules._replace(data=name)
        if verdict is False:
            return self._take(entry, rules._replace(of_git=None))
        if is_link and not is_directory and not self._is_private and rules.of_git and self._leads_outside(path):
            return self._withhold(rules.data or name)
        if rules.of_git and self._is_unasked(entry, rules, rules.of_git, is_link and is_directory):
            return self._take_if_wanted(entry, rules)
        return self._take(entry, rules)

    def _target_in_lab(self, link: str) -> str | None:
        """It need not exist on this machine."""
        targets = (os.readlink(link), os.path.realpath(link)) if self._lab.directories else ()
        return next((it for it in targets if self._lab.directory_of(it) and self._leads_outside(link)), None)

    def _is_unasked(self, entry: Entry, rules: _Rules, of_git: Matcher, is_linked_directory: bool) -> bool:
        if is_linked_directory and self._leads_outside(entry.path):
            return True
        if entry.name in self._tracked:
            return False
        return rules.is_ignored or bool(of_git.ignores(entry.path, not entry.is_file()))

    def _leads_outside(self, link: str) -> bool:
        return not Path(link).resolve().is_relative_to(self._root)

    def _take_if_wanted(self, entry: Entry, rules: _Rules) -> None:
        # Build tools write a package's version into such a file, and the package imports it.
        is_wanted = rules.data or entry.name in self._named or entry.name.endswith("/_version.py")
        if is_wanted and self._is_private:
            if not rules.data and _is_too_large_to_copy(entry):
                rules = rules._replace(data=entry.name)
            self._take(entry, rules._replace(of_git=None))
        elif entry.name in self._above_wanted:
            self._take(entry, rules._replace(is_ignored=True))
        elif is_wanted:
            self._withhold(rules.data or entry.name)
        else:
            self._leave_out(entry.name)
            # A program may expect the directory for its results.
            if not entry.is_file():
                self.selection.code.append(entry)

    def _take(self, entry: Entry, rules: _Rules) -> None:
        is_code = not rules.data or entry.name.endswith(SOURCE_SUFFIXES)
        (self.selection.code if is_code else self.selection.data.setdefault(rules.data, [])).append(entry)
        if entry.is_file():
            return
        of_git = None if rules.data and self._is_private else rules.of_git
        below = rules._replace(of_git=of_git, parents=(*rules.parents, _identity(entry.about)))
        self.directory(entry.path, entry.name, below)

    def _withhold(self, name: str) -> None:
        if name not in self.selection.withheld:
            self.selection.withheld.append(name)

    def _leave_out(self, name: str) -> None:
        if not name.endswith(("/.git", "/__pycache__", "/.DS_Store")):
            self.selection.left_out.append(name)


def _is_environment(directory: str) -> bool:
    """One of Python or conda may have any name."""
    return any(os.path.exists(f"{directory}/{mark}") for mark in _ENVIRONMENT_MARKS)


def _leads_to_private_name(link: str) -> bool:
    return any(map(is_private_name, os.path.realpath(link).split(os.sep)))


def _global_patterns(root: Path) -> list[_ignore.Pattern]:
    """What the user's git ignores in every repository, such as files with keys."""
    usual = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "git/ignore")
    path = root / (_ask_git(root, "config", "--path", "core.excludesFile").strip() or usual)
    return _ignore.parse(path.read_bytes(), root) if path.is_file() else []


def head_of(root: Path) -> Head | None:
    """None without a repository, or before its first commit."""
    commit, _, branch = _ask_git(root, "rev-parse", "HEAD", "--symbolic-full-name", "HEAD").strip().partition("\n")
    return {"commit": commit, "branch": branch.removeprefix("HEAD")} if branch and commit != "HEAD" else None


def _tracked_names(root: Path) -> set[str]:
    listed = _ask_git(root, "ls-files", "-z", "--recurse-submodules")
    return {f"{PROJECT}/{name}" for name in listed.split("\0") if name}


def _ask_git(root: Path, *arguments: str) -> str:
    """Empty without a repository, or without git."""
    if not (root / ".git").exists() or not shutil.which("git"):
        return ""
    return os.fsdecode(subprocess.run(["git", *arguments], cwd=root, capture_output=True).stdout)


def _directories_above(names: set[str]) -> set[str]:
    found: set[str] = set()
    for name in names:
        while (name := name.rpartition("/")[0]) and name not in found:
            found.add(name)
    return found


def _is_too_large_to_copy(entry: Entry) -> bool:
    files, size = 0, entry.size()
    for directory, _, names in os.walk(entry.path):
        files += len(names)
        if files > _COPIED_FILES_MAX:
            return True
        size += sum(os.lstat(f"{directory}/{name}").st_size for name in names)
    return size > _COPIED_BYTES_MAX
