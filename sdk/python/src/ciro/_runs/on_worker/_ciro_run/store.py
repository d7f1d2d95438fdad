"""The environments and tools that stay in the client's cache on this worker.

An entry is a directory with a mark beside it. The mark is written last, and has a digest of the entry's listing.

Invariants

* A run gets only an entry that is whole, and that no run has changed. Its files are read-only, except for bytecode.
* Entries share their files with `downloads` by hard links. So those are dropped when any entry has changed.
* One run installs at a time. No entry is removed while a run has it.
"""

from __future__ import annotations

import contextlib
import fcntl
import glob
import hashlib
import json
import os
import shutil
import stat
from collections.abc import Callable, Iterator

_MARK = ".whole"
_BYTECODE = "__pycache__"
# Each costs a later installation the time to read its listing.
_ENTRIES_MAX = 12
_FORMAT = 1


class Store:
    def __init__(self, cache: str, say: Callable[[str], None]) -> None:
        self._root = os.path.join(cache, "ciro-worker")
        self._entries = os.path.join(self._root, "installed")
        self._say = say
        self._is_installing = False
        # The caches of the tools, and their temporary files.
        self.downloads = os.path.join(self._root, "downloads")
        self.temporary = os.path.join(self._root, "tmp")

    def provide(self, kind: str, identity: object, fill: Callable[[str], None]) -> str:
        """Returns the entry's directory, which this process then has until its end."""
        if found := self.find(kind, identity):
            return found
        with self._installing():
            return self.find(kind, identity) or self._make(kind, identity, fill)

    def find(self, kind: str, identity: object) -> str | None:
        for entry in self._marked(_name_of(kind, identity)):
            with contextlib.suppress(FileNotFoundError):
                descriptor = _locked(entry, fcntl.LOCK_SH)
                if _is_unchanged(entry):
                    os.utime(entry + _MARK)
                    return entry
                os.close(descriptor)
        return None

    def drop_downloads(self) -> None:
        remove(self.downloads)

    @contextlib.contextmanager
    def _installing(self) -> Iterator[None]:
        """An entry may need another one, such as its tool."""
        if self._is_installing:
            yield
            return
        os.makedirs(self._entries, exist_ok=True)
        try:
            descriptor = _locked(self._root, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self._say("waiting for another run of yours, which is installing on this worker")
            descriptor = _locked(self._root, fcntl.LOCK_EX)
        self._is_installing = True
        try:
            self._tidy()
            yield
        finally:
            remove(self.temporary)
            self._is_installing = False
            os.close(descriptor)

    def _make(self, kind: str, identity: object, fill: Callable[[str], None]) -> str:
        """A changed entry of that identity may still be in use, so each has a name of its own."""
        entry = os.path.join(self._entries, f"{_name_of(kind, identity)}-{os.urandom(2).hex()}")
        earlier = self._marked(kind)[:2]
        os.mkdir(entry)
        _locked(entry, fcntl.LOCK_SH)
        try:
            fill(entry)
            _seal(entry, earlier)
            with open(os.path.join(self.temporary, _MARK), "w") as file:
                file.write(_digest_of(entry))
            os.rename(file.name, entry + _MARK)
        except BaseException:
            remove(entry)
            raise
        return entry

    def _tidy(self) -> None:
        marked = self._marked("")
        changed = [entry for entry in marked if not _is_unchanged(entry)]
        if changed:
            self._say("a run has changed installed packages, so they are fetched again")
            self.drop_downloads()
        for entry in changed:
            os.unlink(entry + _MARK)
        kept = [entry for entry in marked if entry not in changed][:_ENTRIES_MAX]
        for item in os.scandir(self._entries):
            if item.is_dir() and item.path not in kept:
                _remove_unless_used(item.path)
        # A killed uv leaves its drafts in its cache.
        for rest in [self.temporary, *glob.glob(os.path.join(glob.escape(self.downloads), "uv", ".tmp*"))]:
            remove(rest)
        os.makedirs(self.temporary)

    def _marked(self, start: str) -> list[str]:
        """The last used comes first."""
        used_at = {}
        for mark in glob.glob(os.path.join(glob.escape(self._entries), f"{start}*{_MARK}")):
            with contextlib.suppress(FileNotFoundError):
                used_at[mark[: -len(_MARK)]] = os.stat(mark).st_mtime_ns
        return sorted(used_at, key=used_at.__getitem__, reverse=True)


def remove(directory: str) -> None:
    """Also one that is read-only. The modes of files stay, since other entries may have them too."""
    for below, _, _ in os.walk(directory):
        with contextlib.suppress(OSError):
            os.chmod(below, 0o700)
    shutil.rmtree(directory, ignore_errors=True)


def _name_of(kind: str, identity: object) -> str:
    return f"{kind}-{hashlib.sha256(json.dumps([_FORMAT, identity]).encode()).hexdigest()[:20]}"


def _locked(directory: str, mode: int) -> int:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, mode)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def _remove_unless_used(entry: str) -> None:
    with contextlib.suppress(BlockingIOError):
        descriptor = _locked(entry, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(entry + _MARK)
        remove(entry)
        os.close(descriptor)


def _is_unchanged(entry: str) -> bool:
    try:
        with open(entry + _MARK) as file:
            return file.read() == _digest_of(entry)
    except OSError:
        return False


def _digest_of(entry: str) -> str:
    """Of the names, sizes and times of the files."""
    lines = []
    for _, items in _directories(entry):
        for item in (it for it in items if not it.is_dir(follow_symlinks=False)):
            about = item.stat(follow_symlinks=False)
            lines.append(f"{item.path} {about.st_size} {about.st_mtime_ns}")
    return hashlib.sha256(os.fsencode("\n".join(sorted(lines)))).hexdigest()


def _directories(entry: str) -> Iterator[tuple[str, list[os.DirEntry[str]]]]:
    left = [entry]
    while left:
        directory = left.pop()
        items = [item for item in os.scandir(directory) if item.name != _BYTECODE]
        left += [item.path for item in items if item.is_dir(follow_symlinks=False)]
        yield directory, items


def _seal(entry: str, earlier: list[str]) -> None:
    """Python compiles a module at its first import, since compiling all of them would take longer than installing."""
    for directory, items in _directories(entry):
        files = [item for item in items if item.is_file(follow_symlinks=False)]
        for file in files:
            if (mode := stat.S_IMODE(file.stat().st_mode)) & 0o222:
                os.chmod(file.path, mode & ~0o222)
        if any(file.name.endswith(".py") for file in files):
            os.makedirs(os.path.join(directory, _BYTECODE), exist_ok=True)
            for other in earlier:
                _take_bytecode(other + directory[len(entry) :], directory)
        os.chmod(directory, 0o555)


def _take_bytecode(other: str, directory: str) -> None:
    """For the modules that both directories have as one file."""
    with contextlib.suppress(OSError):
        for name in os.listdir(os.path.join(other, _BYTECODE)):
            module = name.partition(".")[0] + ".py"
            with contextlib.suppress(OSError):
                if name.endswith(".pyc") and os.path.samefile(f"{other}/{module}", f"{directory}/{module}"):
                    os.link(f"{other}/{_BYTECODE}/{name}", f"{directory}/{_BYTECODE}/{name}")
