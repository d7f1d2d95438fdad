"""Selects the files of a directory, and packs them. `src/cli/uploads/tree.rs` makes the same bytes.

Invariants

* Links to files are followed. Other links, sockets and pipes are left out with a warning.
* `exclude` wins over `.ciroignore`, that over the defaults, and those over `.gitignore`.
"""

import os
import re
import shutil
import stat
import warnings
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING

from . import _ignore
from ._functions.on_worker._ciro.tar import FIRST_ENTRY, header
from ._ignore import Pattern
from ._transport import log

if TYPE_CHECKING:
    from _typeshed import SupportsWrite

# Names that usually have secrets, and those that a project needs on no other machine.
PRIVATE = b".git\n.env\n.env.*\n.envrc\n.netrc\n.ssh\n.aws\nid_rsa\nid_ecdsa\nid_ed25519"
LOCAL = b".venv\n__pycache__\n.DS_Store\n._*"

# A private key, or a token of Hugging Face. Larger files are not searched for one.
SECRET = re.compile(rb"PRIVATE KEY-----|\bhf_[A-Za-z0-9]{30,}\b")
KEY_BYTES_MAX = 16 << 10

_ENTRIES_MAX = 100_000

# Paths that a message names.
_NAMED_MAX = 12
# In a shared directory, up to so many files of at least this size are sent on their own.
_LARGE_MAX = 250
LARGE_BYTES = 4 << 20


class Tree:
    """The selected entries of a directory. Making one blocks, and tells the user what may be unexpected."""

    def __init__(self, directory: Path, is_project: bool, exclude: Sequence[str], reports: bool = True) -> None:
        self.size = 0
        self._root, self._is_project = directory.resolve(), is_project
        self._excluded = parse_exclude(exclude, self._root)
        self._private_names = _ignore.parse(PRIVATE, self._root)
        self._entries: list[Path] = []
        self._ignored: list[Path] = []
        self._unusable: list[Path] = []
        self._private: list[Path] = []
        defaults = self._private_names + _ignore.parse(LOCAL, self._root) if is_project else []
        self._list(self._root, defaults, patterns_of_repository(self._root) if is_project else [])
        if reports:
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

    def _list(self, directory: Path, own: list[Pattern], of_git: list[Pattern]) -> None:
        own = own + patterns_in(directory, ".ciroignore")
        of_git = of_git + patterns_in(directory, ".gitignore") if self._is_project else []
        patterns = of_git + own + self._excluded
        for path in sorted(directory.iterdir(), key=os.fsencode):
            is_directory = stat.S_ISDIR(path.lstat().st_mode)
            is_ignored = _ignore.ignores(patterns, path, is_directory)
            # A virtual environment of Python may have any name.
            if is_ignored or (is_ignored is None and self._is_project and (path / "pyvenv.cfg").exists()):
                self._ignored.append(path)
            elif is_directory:
                self._add(path, 0)
                self._list(path, own, of_git)
            elif path.is_file():
                self._add(path, path.stat().st_size)
            else:
                self._unusable.append(path)

    def _add(self, path: Path, size: int) -> None:
        if len(self._entries) == _ENTRIES_MAX:
            raise ValueError(f"{self._root} has more than {_ENTRIES_MAX} files and directories: use exclude=")
        self._entries.append(path)
        self.size += size
        is_key = 0 < size <= KEY_BYTES_MAX and SECRET.search(path.read_bytes())
        if is_key or _ignore.ignores(self._private_names, path, False):
            self._private.append(path)

    def _report(self, shown: Path) -> None:
        log.info("sending %d bytes of %s: %s", self.size, shown, self._named(self._entries))
        if self._ignored:
            log.info("left out of %s: %s", shown, self._named(self._ignored))
        if names := self._named(self._unusable):
            warnings.warn(f"left out of {shown}, because only files and links to files are sent: {names}", stacklevel=1)
        if names := self._named(self._private):
            advice = "unless exclude= or .ciroignore names them"
            warnings.warn(f"workers can read these in {shown}, {advice}: {names}", stacklevel=1)

    def _named(self, paths: list[Path]) -> str:
        first = sorted(paths, key=lambda path: len(path.parts))[:_NAMED_MAX]
        more = f" and {len(paths) - len(first)} more" if len(paths) > len(first) else ""
        return ", ".join(str(path.relative_to(self._root)) for path in first) + more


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


def is_excluded(path: Path, root: Path, exclude: Sequence[str]) -> bool:
    """Whether `exclude`, which applies below `root`, or a `.ciroignore` above the file leaves it out."""
    path = path.parent.resolve() / path.name
    patterns = [pattern for above in reversed(path.parents) for pattern in patterns_in(above, ".ciroignore")]
    # A path may name the whole package.
    as_paths = parse_exclude([it for it in exclude if "/" in it], root.resolve().parent)
    return _leave_out(patterns + as_paths + parse_exclude(exclude, root.resolve()), path)


def is_ignored_by_git(path: Path) -> bool:
    directory = path.parent.resolve()
    return _leave_out(patterns_of_repository(directory) + patterns_in(directory, ".gitignore"), directory / path.name)


def _leave_out(patterns: list[Pattern], file: Path) -> bool:
    return bool(patterns) and any(_ignore.ignores(patterns, it, it != file) for it in [file, *file.parents])


def parse_exclude(exclude: Sequence[str], root: Path) -> list[Pattern]:
    return _ignore.parse(b"\n".join(map(os.fsencode, exclude)), root, Path())


def patterns_of_repository(root: Path) -> list[Pattern]:
    """The patterns that a git repository has above `root`."""
    top = next((above for above in [root, *root.parents] if (above / ".git").exists()), None)
    if top is None:
        return []
    patterns = patterns_in(top, ".git/info/exclude")
    for above in reversed(root.parents):
        if above.is_relative_to(top):
            patterns += patterns_in(above, ".gitignore")
    return patterns


def patterns_in(directory: Path, name: str) -> list[Pattern]:
    try:
        return _ignore.parse((directory / name).read_bytes(), directory, directory if name == ".ciroignore" else None)
    except (FileNotFoundError, NotADirectoryError):
        return []
