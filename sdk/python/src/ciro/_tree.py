"""Selects the files of a directory, and packs them. `src/cli/uploads/tree.rs` makes the same bytes.

Invariants

* Links to files are followed. A link to a directory elsewhere is refused, and all else is left out with a warning.
* `exclude` wins over `.ciroignore`, that over the defaults, and those over git.
* A credential is refused, unless a `!` pattern names its file.
"""

import os
import re
import shutil
import stat
import warnings
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING

from . import _ciroignore, _credentials, _git, _ignore
from ._errors import CiroError, first_of
from ._functions.on_worker._ciro.tar import FIRST_ENTRY, header
from ._ignore import Matcher, Pattern
from ._transport import log

if TYPE_CHECKING:
    from _typeshed import SupportsWrite

PRIVATE = "\n".join(_credentials.NAMES).encode()
# A project needs these on no other machine.
LOCAL = b".venv\n__pycache__\n.DS_Store\n._*"

_ENTRIES_MAX = 100_000

# Paths that a message names.
_NAMED_MAX = 12
# In a shared directory, up to so many files of at least this size are sent on their own.
_LARGE_MAX = 250
LARGE_BYTES = 4 << 20


class Tree:
    """The selected entries of a directory. Making one blocks, and tells the user what may be unexpected."""

    def __init__(self, directory: Path, is_project: bool, exclude: Sequence[str], is_checked: bool = True) -> None:
        """Without `is_checked`, as for packages, nothing is searched, refused or told."""
        self.size = 0
        self._root, self._is_project, self._is_checked = directory.resolve(), is_project, is_checked
        self._private_names = Matcher(_ignore.parse(PRIVATE, self._root))
        self._entries: list[Path] = []
        self._ignored: list[Path] = []
        self._unusable: list[Path] = []
        self._private: list[Path] = []
        defaults = _ignore.parse(PRIVATE + b"\n" + LOCAL, self._root) if is_project else []
        own = Matcher(defaults, _ciroignore.parse_exclude(exclude, self._root))
        self._list(self._root, own, _git.ignored_in(self._root) if is_project else None)
        if is_checked:
            self._check(directory)
            self._report(directory)

    def files(self) -> list[Path]:
        return [path.relative_to(self._root) for path in self._entries if path.is_file()]

    def paths(self) -> list[Path]:
        """Of the directory and all its entries."""
        return [self._root, *self._entries]

    def take_large(self, top: str, keeps: Callable[[Path], bool] = lambda _: False) -> list[tuple[str, Path]]:
        """Removes the largest files, and returns them with their names below `top`."""
        large = []
        for path in self._entries:
            if (size := path.stat().st_size) >= LARGE_BYTES and path.is_file() and not keeps(path):
                name = f"{top}/{path.relative_to(self._root).as_posix()}"
                if is_item_name(name):
                    large.append((size, name, path))
        large = sorted(large)[-_LARGE_MAX:]
        taken = {path for _, _, path in large}
        self._entries = [path for path in self._entries if path not in taken]
        self.size -= sum(size for size, _, _ in large)
        return [(name, path) for _, name, path in large]

    def pack(self, archive: IO[bytes]) -> None:
        """Entries are sorted and have no times or owners, so equal trees have equal digests."""
        pack(((path.relative_to(self._root).as_posix(), path) for path in self._entries), archive)

    def _list(self, directory: Path, own: Matcher, of_git: _git.Ignored | None) -> None:
        own = own.plus(_ciroignore.patterns_in(directory))
        is_searched = _is_searched(directory.relative_to(self._root.parent))
        for path in sorted(directory.iterdir(), key=os.fsencode):
            mode = path.lstat().st_mode
            is_directory = stat.S_ISDIR(mode)
            pattern = own.deciding(path.as_posix(), is_directory)
            if not pattern.is_negated if pattern else of_git and _is_left_out(path, is_directory, of_git):
                self._ignored.append(path)
            elif not is_directory and not path.is_file():
                self._unusable.append(path)
            elif self._is_checked and self._is_private(path, mode, pattern, is_searched):
                self._private.append(path)
            elif is_directory:
                self._add(path, 0)
                self._list(path, own, of_git and of_git.entering(path.as_posix(), (path / ".git").exists()))
            else:
                self._add(path, path.stat().st_size)

    def _is_private(self, path: Path, mode: int, sending: Pattern | None, is_searched: bool) -> bool:
        if sending and sending.sends_by_name():
            return False
        if self._private_names.ignores(path.as_posix(), False):
            return True
        if stat.S_ISLNK(mode) and _credentials.are_behind(path):
            return True
        return is_searched and not stat.S_ISDIR(mode) and _credentials.are_in_file(path)

    def _add(self, path: Path, size: int) -> None:
        if len(self._entries) == _ENTRIES_MAX:
            raise ValueError(f"{self._root} has more than {_ENTRIES_MAX} files and directories: use exclude=")
        self._entries.append(path)
        self.size += size

    def _check(self, shown: Path) -> None:
        if self._private:
            raise _refusal_of_private(self._private, self._root, shown)
        if links := [it for it in self._unusable if it.is_dir() and not it.resolve().is_relative_to(self._root)]:
            detail = f"these in {shown} lead to directories elsewhere, which are not sent: {self._named(links)}"
            hint = (
                f"Leave them out with exclude={_lines(links, self._root, '')}, and send what the job needs by itself."
            )
            raise CiroError("linked_directory", detail, hint)

    def _report(self, shown: Path) -> None:
        log.info("sending %d bytes of %s: %s", self.size, shown, self._named(self._entries))
        if self._ignored:
            log.info("left out of %s: %s", shown, self._named(self._ignored))
        if names := self._named(self._unusable):
            warnings.warn(f"left out of {shown}, because only files and links to files are sent: {names}", stacklevel=1)

    def _named(self, paths: list[Path]) -> str:
        by_depth = sorted(paths, key=lambda path: len(path.parts))
        return first_of([str(path.relative_to(self._root)) for path in by_depth], _NAMED_MAX)


def pack(entries: Iterable[tuple[str, Path]], archive: "SupportsWrite[bytes]") -> None:
    """Writes files and directories under these names."""
    archive.write(FIRST_ENTRY)
    for name, path in entries:
        about = path.stat()
        if stat.S_ISDIR(about.st_mode):
            archive.write(header(os.fsencode(name), b"5", 0o755, 0))
            continue
        archive.write(header(os.fsencode(name), b"0", 0o755 if _is_executable(path, about) else 0o644, about.st_size))
        with path.open("rb") as file:
            shutil.copyfileobj(file, archive)
            if file.tell() != about.st_size:
                raise OSError(f"{path} changed while it was read")
        archive.write(bytes(-about.st_size % 512))
    archive.write(bytes(1024))


def is_item_name(name: str) -> bool:
    """Whether a shared file can have this path."""
    return not re.search("[\\x00-\\x1f\\x7f-\\x9f\\ud800-\\udfff]", name) and len(name.encode()) <= 255


def _is_executable(path: Path, about: os.stat_result) -> bool:
    """Windows has no such bit, so there the content decides."""
    if os.name != "nt":
        return bool(about.st_mode & stat.S_IXUSR)
    with path.open("rb") as file:
        return file.read(4).startswith((b"#!", b"\x7fELF"))


def _is_left_out(path: Path, is_directory: bool, of_git: _git.Ignored) -> bool:
    """A virtual environment of Python may have any name."""
    return of_git.has(path.as_posix(), is_directory) or (is_directory and (path / "pyvenv.cfg").exists())


def _is_searched(directory: Path) -> bool:
    return not any(part.lower() in _credentials.DATA_NAMES + _credentials.PACKAGE_NAMES for part in directory.parts)


def _lines(paths: list[Path], root: Path, sign: str) -> list[str]:
    return [f"{sign}/{_ignore.escaped(path.relative_to(root).as_posix())}" for path in paths]


def _refusal_of_private(paths: list[Path], root: Path, shown: Path) -> CiroError:
    names = ", ".join(path.relative_to(root).as_posix() for path in paths)
    hint = (
        f"Leave them out with exclude={_lines(paths, root, '')}, or send them with exclude={_lines(paths, root, '!')}. "
        f"Such lines in {shown / _ciroignore.NAME} do the same."
    )
    return CiroError(
        "credentials", f"these in {shown} seem to have credentials, which workers could read: {names}", hint
    )


def is_sent_as_module(path: Path, root: Path, exclude: Sequence[str]) -> bool:
    """False if `exclude`, which applies below `root`, or a `.ciroignore` above the file leaves it out.

    It refuses a file with credentials.
    """
    path, root = path.parent.resolve() / path.name, root.resolve()
    patterns = [pattern for above in reversed(path.parents) for pattern in _ciroignore.patterns_in(above)]
    # A path may name the whole package.
    patterns += _ciroignore.parse_exclude([it for it in exclude if "/" in it], root.parent)
    patterns += _ciroignore.parse_exclude(exclude, root)
    if patterns and _ignore.leave_out(patterns, path):
        return False
    is_searched = path.suffix == ".py" or not path.is_relative_to(root) or _is_searched(path.parent.relative_to(root))
    if (is_searched and _credentials.are_in_file(path)) or (path.is_symlink() and _credentials.are_behind(path)):
        sending = Matcher(patterns).deciding(path.as_posix(), False)
        if not sending or not sending.sends_by_name():
            above = root if path.is_relative_to(root) else path.parent
            raise _refusal_of_private([path], above, above)
    return True
