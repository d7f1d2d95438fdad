"""The directory in which the client keeps packages. An entry appears whole, and a directory then never changes.

Invariants

* Equal files of several entries are hard links to one file in `.contents`.
* Above its limit, the entries that were unused longest go. None goes that was used within the last hour, since another
  process may still upload it.
"""

import contextlib
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .. import _own_files
from .._uploads import digest_of

# Three versions of PyTorch. On a small disk it is a part of that disk.
_BYTES_MAX, _PART_OF_DISK = 20 << 30, 0.1
_IN_USE_SECS = 3600
# A draft of this age is the rest of a process that was killed.
_ABANDONED_SECS = 86_400
_CONTENTS, _DRAFT = ".contents", "tmp"


def directory() -> Path:
    return _own_files.cache_directory() / "packages"


def load(name: str) -> Any:
    """The value of a small JSON entry, or None."""
    return _own_files.read_json(use(name))


def store(name: str, value: object) -> None:
    _own_files.write_json(directory() / name, value)


def has(name: str) -> bool:
    """It counts as a use."""
    return use(name).exists()


def use(name: str) -> Path:
    with contextlib.suppress(OSError):
        os.utime(directory() / name)
    return directory() / name


@contextlib.contextmanager
def draft() -> Iterator[Path]:
    directory().mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=_DRAFT, dir=directory()) as name:
        yield Path(name)


def keep(drafted: Path, name: str) -> None:
    """Another process may have been faster."""
    try:
        drafted.rename(directory() / name)
    except OSError:
        if not (directory() / name).exists():
            raise
    use(name)
    _shrink(min(_BYTES_MAX, shutil.disk_usage(directory()).total * _PART_OF_DISK))


def share(file: Path) -> tuple[str, int]:
    """Makes a file of a draft a link to an equal one of another entry. Returns its digest and its size."""
    with file.open("rb") as opened:
        sha256, size = digest_of(opened)
    known = directory() / _CONTENTS / sha256
    known.parent.mkdir(exist_ok=True)
    link = file.with_name(f"{sha256}.link")
    # Some file systems have no hard links.
    with contextlib.suppress(OSError):
        if known.exists():
            os.link(known, link)
            link.replace(file)
        else:
            os.link(file, known)
    return sha256, size


def _shrink(bytes_max: float) -> None:
    used_at: dict[Path, float] = {}
    sizes: dict[Path, dict[int, int]] = {}
    for entry in directory().iterdir():
        # Another process may remove it meanwhile.
        with contextlib.suppress(OSError):
            if entry.name != _CONTENTS:
                sizes[entry] = _sizes_by_inode(entry)
                used_at[entry] = entry.stat().st_mtime
    counted: set[int] = set()
    total = 0
    for entry in sorted(used_at, key=used_at.__getitem__, reverse=True):
        total += sum(size for inode, size in sizes[entry].items() if inode not in counted)
        counted.update(sizes[entry])
        unused_secs = time.time() - used_at[entry]
        is_draft = entry.name.startswith(_DRAFT)
        if unused_secs > _ABANDONED_SECS if is_draft else total > bytes_max and unused_secs > _IN_USE_SECS:
            _remove(entry)
    for file in directory().glob(f"{_CONTENTS}/*"):
        with contextlib.suppress(OSError):
            if file.stat().st_nlink == 1:
                file.unlink()


def _sizes_by_inode(entry: Path) -> dict[int, int]:
    files = (path.stat() for path in [entry, *entry.rglob("*")])
    return {about.st_ino: about.st_size for about in files}


def _remove(entry: Path) -> None:
    """A part of an entry must never pass for all of it."""
    with contextlib.suppress(OSError), draft() as removed:
        entry.rename(removed / entry.name)
