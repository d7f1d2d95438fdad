"""Decides which files of a project a run gets, and which of them are data.

Invariants

* `.ciroignore` and `--exclude` win over everything else.
* A file with a private name goes only if `--include` or a `!` pattern names it.
* What git ignores, and what a link out of the project leads to, goes only if `--data`, `--include` or a `!` pattern
  asks for it, or if it is data or an argument and only known workers can get it.
* A tracked link or `.ciroignore` is somebody else's code. It sends nothing beyond the repository without `--include`.

Names are paths below the job's `outputs`, with forward slashes. This reads no file's content, and must stay quick for
some ten thousand files.
"""

import dataclasses
import functools
import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from .. import _ciroignore, _credentials, _git, _ignore, _tree
from .._errors import CiroError
from .._ignore import Matcher, Pattern
from .on_worker._ciro_run.plan import HOME, PROJECT, SOURCE_SUFFIXES, Head
from .own_view import Lab

_ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")
# An ignored path that an argument names may be last week's results, which the command replaces. So it is copied as code
# is, unless it is larger than this.
_COPIED_FILES_MAX, _COPIED_BYTES_MAX = 1000, 4 << 30
# Code is sent again after each change.
MUCH_CODE_BYTES = 100 << 20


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
    # Those of them, and of the withheld ones, that git ignores, that have a private name, or that lie behind a link.
    unsent: list[str] = dataclasses.field(default_factory=list)
    # The files that the user has named, so that they go even with credentials.
    named: set[str] = dataclasses.field(default_factory=set)
    # The arguments and data directories of which something is left out only because strangers could read it.
    withheld: list[str] = dataclasses.field(default_factory=list)
    # The paths that only a tracked file of the project asks for, each with that file.
    unconfirmed: dict[str, str] = dataclasses.field(default_factory=dict)
    # The targets of the links into the lab's directories.
    links: dict[str, str] = dataclasses.field(default_factory=dict)

    def copy_data(self) -> bool:
        """Turns the data into code, which keeps its times. False if it is too large for that."""
        entries = [entry for tree in self.data.values() for entry in tree]
        if len(entries) > _COPIED_FILES_MAX or sum(map(Entry.size, entries)) > MUCH_CODE_BYTES:
            return False
        self.code += entries
        self.data.clear()
        return True


def root_here() -> Path:
    """The git repository, or else the current directory."""
    return _git.top_of(Path.cwd()) or Path.cwd()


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


def all_data(options: Sequence[str], root: Path) -> list[Data]:
    sources: dict[Path, Path] = {}
    for source, place in (data_of(option, root) for option in options):
        if sources.setdefault(place, source) != source:
            detail = f"--data gives the name {place.name} to both {sources[place]} and {source}"
            raise CiroError("no_data", detail, "Give one of them another name: --data NAME=PATH.")
    return [Data(source, place) for place, source in sources.items()]


def included_path(option: str, root: Path) -> Path:
    path = Path(os.path.abspath(os.path.expanduser(option)))
    if not path.exists():
        raise CiroError("no_data", f"--include names {option}, which does not exist")
    if root not in path.parents:
        raise CiroError("no_data", f"--include names {option}, which is not in the project", f"Write: --data {option}")
    return path


def name_of(place: Path, root: Path) -> str:
    if place.is_relative_to(root):
        return (PROJECT / place.relative_to(root)).as_posix()
    return Path(os.path.relpath(place, root.parent)).as_posix()


def shown(name: str) -> str:
    """As a path from the project's root."""
    return name.removeprefix(f"{PROJECT}/") if name.startswith(f"{PROJECT}/") else f"../{name}"


def select(
    root: Path,
    named: Sequence[Path],
    data: Sequence[Data],
    exclude: Sequence[str],
    is_private: bool,
    lab: Lab,
    included: Sequence[Path] = (),
) -> Selection:
    """`named` are the paths in the command. `is_private`: only admitted or trusted workers can get the run."""
    walk = _Walk(root, named, included, data, is_private, lab)
    sending = [_ignore.pattern_of(os.fsencode(f"!/{_ignore.escaped(it.name)}"), it.parent) for it in included]
    excluded = _ciroignore.parse_exclude(exclude, root)
    own = _own_rules(root, root, sending, excluded)
    walk.directory(root.as_posix(), PROJECT, _Rules(own, _git.ignored_in(root), parents=(_identity(root.stat()),)))
    for source, place in data:
        name = name_of(place, root)
        own = _own_rules(source.parent, root, sending, excluded)
        walk.entry(source.as_posix(), name, _Rules(own, None, data=name), is_link=False)
    return walk.selection


def _own_rules(directory: Path, root: Path, included: list[Pattern], excluded: list[Pattern]) -> Matcher:
    """The defaults, the options, and the files `.ciroignore` of the project from its root down to `directory`."""
    patterns = _ignore.parse(_tree.PRIVATE + b"\n" + _tree.LOCAL, directory) + included
    for above in reversed([directory, *directory.parents]):
        if above.is_relative_to(root):
            patterns += _ciroignore.patterns_in(above)
    return Matcher(patterns, excluded)


class _Rules(NamedTuple):
    """What holds in one directory."""

    own: Matcher
    # None if git's rules no longer count.
    of_git: _git.Ignored | None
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
        included: Sequence[Path],
        data: Sequence[Data],
        is_private: bool,
        lab: Lab,
    ) -> None:
        self.selection = Selection()
        self._root, self._is_private, self._lab = root, is_private, lab
        self._named = {name_of(path, root) for path in [*named, *included, Path.cwd()]}
        self._given = {name_of(it.place, root) for it in data}
        self._confirmed = self._given | {name_of(path, root) for path in included}
        self._above_wanted = _directories_above(self._named)

    def directory(self, path: str, name: str, rules: _Rules) -> None:
        children = {child.name: child.is_symlink() for child in os.scandir(path)}
        if name != PROJECT and not children.keys().isdisjoint((_ciroignore.NAME, *_ciroignore.MISNAMED)):
            rules = rules._replace(own=rules.own.plus(_ciroignore.patterns_in(Path(path))))
        if name != PROJECT and rules.of_git and not rules.is_ignored:
            rules = rules._replace(of_git=rules.of_git.entering(path, ".git" in children, os.path.islink(path)))
        for child in sorted(children):
            if (below := f"{name}/{child}") not in self._given:
                self.entry(f"{path}/{child}", below, rules, children[child])

    def entry(self, path: str, name: str, rules: _Rules, is_link: bool) -> None:
        if is_link and rules.data not in self._given and (target := self._target_in_lab(path)):
            if not rules.own.ignores(path, True):
                return self.selection.links.update({name: target})
        try:
            entry = Entry(name, path, os.stat(path))
        except OSError:
            return self._leave_out(name)
        is_directory = stat.S_ISDIR(entry.about.st_mode)
        pattern = rules.own.deciding(path, is_directory)
        if (pattern and pattern.is_typed and not pattern.is_negated) or not (is_directory or entry.is_file()):
            return self._leave_out(name)
        if asker := self._tracked_asker(entry, rules, pattern, is_link):
            return self._hold_back(name, rules.data if is_link and rules.data else name, asker)
        if pattern and pattern.sends_by_name():
            self.selection.named.add(name)
        elif (pattern and _credentials.has_name(name.rpartition("/")[2])) or (
            is_link and _credentials.are_behind(path)
        ):
            return self._keep_private(entry)
        if pattern and not pattern.is_negated:
            return self._leave_out(name)
        if is_directory and (_identity(entry.about) in rules.parents or (not pattern and _is_environment(path))):
            return self._leave_out(name)
        if is_directory and not rules.data and _is_data(name):
            rules = rules._replace(data=name)
        if pattern:
            return self._take(entry, self._below_pattern(entry, rules, pattern))
        if is_link and not is_directory and not self._is_private and rules.of_git and self._leads_outside(path):
            return self._withhold(name, rules.data or name)
        if rules.of_git and self._is_unasked(entry, rules, rules.of_git, is_link and is_directory):
            return self._take_if_wanted(entry, rules)
        return self._take(entry, rules)

    @functools.cached_property
    def _tracked(self) -> set[str]:
        return _git.tracked_in(self._root)

    def _is_confirmed(self, name: str) -> bool:
        return name in self._confirmed or not self._confirmed.isdisjoint(_directories_above({name}))

    def _tracked_asker(self, entry: Entry, rules: _Rules, pattern: Pattern | None, is_link: bool) -> str:
        """The tracked file because of which the entry would go, if the repository does not have its content."""
        if not (is_link or (pattern and pattern.file)) or self._is_confirmed(entry.name):
            return ""
        if pattern and not pattern.is_negated:
            return ""
        if is_link and entry.path in self._tracked and self._leads_outside(entry.path):
            is_wanted = pattern or entry.is_file() or rules.data or _is_data(entry.name) or entry.name in self._named
            return entry.path if is_wanted else ""
        if not pattern or pattern.file not in self._tracked or entry.path in self._tracked:
            return ""
        is_private = pattern.sends_by_name() and (
            _credentials.has_name(entry.name) or (entry.is_file() and _credentials.are_in_file(entry.path))
        )
        is_ignored = rules.of_git and self._is_unasked(entry, rules, rules.of_git, is_link and not entry.is_file())
        return pattern.file if is_private or is_ignored else ""

    def _hold_back(self, name: str, top: str, asker: str) -> None:
        self._leave_out(name)
        self.selection.unconfirmed.setdefault(top, shown(name_of(Path(asker), self._root)))

    def _below_pattern(self, entry: Entry, rules: _Rules, pattern: Pattern) -> _Rules:
        """For an entry that a `!` pattern sends. Git's rules still hold below it if a tracked file has that pattern."""
        if not pattern.is_typed:
            return _as_wanted(entry, rules)
        is_own = not pattern.file or pattern.file not in self._tracked or self._is_confirmed(entry.name)
        return rules._replace(of_git=None) if is_own else rules

    def _target_in_lab(self, link: str) -> str | None:
        """It need not exist on this machine."""
        targets = (os.readlink(link), os.path.realpath(link)) if self._lab.directories else ()
        return next((it for it in targets if self._lab.directory_of(it) and self._leads_outside(link)), None)

    def _is_unasked(self, entry: Entry, rules: _Rules, of_git: _git.Ignored, is_linked_directory: bool) -> bool:
        if is_linked_directory and self._leads_outside(entry.path):
            return True
        return rules.is_ignored or of_git.has(entry.path, not entry.is_file())

    def _leads_outside(self, link: str) -> bool:
        return not Path(link).resolve().is_relative_to(self._root)

    def _take_if_wanted(self, entry: Entry, rules: _Rules) -> None:
        # Build tools write a package's version into such a file, and the package imports it.
        is_wanted = rules.data or entry.name in self._named or entry.name.endswith("/_version.py")
        if is_wanted and self._is_private:
            self._take(entry, _as_wanted(entry, rules))
        elif entry.name in self._above_wanted:
            self._take(entry, rules._replace(is_ignored=True))
        elif is_wanted:
            self._withhold(entry.name, rules.data or entry.name)
        else:
            self._leave_out(entry.name)
            self.selection.unsent.append(entry.name)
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

    def _withhold(self, name: str, top: str) -> None:
        self.selection.unsent.append(name)
        if top not in self.selection.withheld:
            self.selection.withheld.append(top)
            self._leave_out(top)

    def _keep_private(self, entry: Entry) -> None:
        self._leave_out(entry.name)
        if not entry.name.endswith("/.git") and (entry.size() or not entry.is_file()):
            self.selection.unsent.append(entry.name)

    def _leave_out(self, name: str) -> None:
        if not name.endswith(("/.git", "/__pycache__", "/.DS_Store")):
            self.selection.left_out.append(name)


def _as_wanted(entry: Entry, rules: _Rules) -> _Rules:
    """For an ignored path that goes all the same."""
    is_large = not rules.data and _is_too_large_to_copy(entry)
    return rules._replace(of_git=None, data=entry.name if is_large else rules.data)


def _is_data(directory: str) -> bool:
    return directory.rpartition("/")[2].lower() in _credentials.DATA_NAMES


def _is_environment(directory: str) -> bool:
    """One of Python or conda may have any name."""
    return any(os.path.exists(f"{directory}/{mark}") for mark in _ENVIRONMENT_MARKS)


def head_of(root: Path) -> Head | None:
    """None without a repository, or before its first commit."""
    answer = _git.ask(root, "rev-parse", "HEAD", "--symbolic-full-name", "HEAD") if (root / ".git").exists() else ""
    commit, _, branch = answer.strip().partition("\n")
    return {"commit": commit, "branch": branch.removeprefix("HEAD")} if branch else None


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
