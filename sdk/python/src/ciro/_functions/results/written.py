"""Moves the directories of `writes=` from a job's result into the client's working directory.

Invariants

* A worker writes only below those directories, and not through a link inside them.
* A local file is lost only if the job had it, or is known to have written it from its beginning.
* Of two jobs that may have run at the same time, neither replaces the other's file.
"""

import enum
import filecmp
import hashlib
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path, PurePath
from typing import NamedTuple

# Beside a directory of `writes=`, it has the local files that jobs may have replaced by mistake.
_REPLACED = ".ciro-replaced"
# The results of an executor are read in several threads.
_moving = threading.Lock()


class Taking(enum.Enum):
    """Which files of a job are written."""

    ALL = enum.auto()
    # The job's failed calls were repeated, so a file that exists here may be the repaired one.
    NEW = enum.auto()
    NONE = enum.auto()


class Writer(NamedTuple):
    job_id: str
    # 0 for the first jobs of a map, 1 for its first repeat, and so on.
    repeat: int
    # By the monotonic clock: when its calls were made, and when it has written the file here.
    called_at: float
    written_at: float = 0

    def races_with(self, earlier: "Writer | None") -> bool:
        """A call that was made after the earlier file had arrived means to replace it."""
        if earlier is None or earlier.job_id == self.job_id or self.repairs(earlier):
            return False
        return earlier.written_at > self.called_at

    def repairs(self, earlier: "Writer | None") -> bool:
        return earlier is not None and earlier.repeat < self.repeat


# The job whose content a local file has.
Writers = dict[Path, Writer]


class Openings(NamedTuple):
    """What the worker has noted of the files, by their paths in its working directory."""

    appended: Collection[str]
    # Another program, or code in C, has written these. It may have meant to append.
    unseen: Collection[str]


class Moved(NamedTuple):
    # The new names of files that the function has only appended to.
    renamed: list[Path]
    # The files that stay, although the job has another content for them.
    kept: list[Path]
    # The new names of local files that unseen ones have replaced.
    saved: list[Path]
    # The files that stay as another job has written them.
    contested: list[Path]


def names_of(writes: Sequence[str | os.PathLike[str]]) -> list[str]:
    paths = [PurePath(it) for it in ([writes] if isinstance(writes, str | os.PathLike) else writes)]
    if wrong := [it for it in paths if it.anchor or ".." in it.parts or not it.parts or it.parts[0] == "outputs"]:
        raise ValueError(f"writes takes directories below the working directory, other than outputs, not {wrong[0]}")
    return [path.as_posix() for path in paths]


def move(copy: Path, to: Path, openings: Openings, taking: Taking, writer: Writer, writers: Writers) -> Moved:
    """`copy` is a temporary directory that the decoder has made.

    A file that the function has only appended to replaces no other. It gets a new name.
    """
    with _moving:
        return _move(copy, to, openings, taking, writer, writers)


def _move(copy: Path, to: Path, openings: Openings, taking: Taking, writer: Writer, writers: Writers) -> Moved:
    moved = Moved([], [], [], [])
    for path, target in [] if taking is Taking.NONE else _files(copy, to):
        is_part, earlier = _is_among(target, openings.appended), writers.get(target)
        if is_part and target.exists() and not path.stat().st_size:
            continue
        if is_part and (own := _name_of_part(path, target, writer, earlier)) != target:
            moved.renamed.append(target := own)
        elif taking is Taking.NEW and _differs(path, target) and not writer.repairs(earlier):
            moved.kept.append(target)
            continue
        elif writer.races_with(earlier) and _differs(path, target):
            moved.contested.append(target)
            continue
        elif _is_among(target, openings.unseen) and _differs(path, target):
            moved.saved.append(_save(target, to, writer))
        # Nobody must find the file half written.
        with tempfile.TemporaryDirectory(prefix=".ciro-", dir=target.parent) as beside:
            Path(shutil.move(path, beside)).replace(target)
        writers[target] = writer._replace(written_at=time.monotonic())
    shutil.rmtree(copy.parent)
    return moved


def _files(copy: Path, to: Path) -> Iterator[tuple[Path, Path]]:
    """Each file with its place here. Makes the directories."""
    to.mkdir(parents=True, exist_ok=True)
    for path in sorted(copy.rglob("*")):
        target = to / path.relative_to(copy)
        if target.is_symlink():
            raise ValueError(f"it has {target}, which is a link here")
        if path.is_dir():
            target.mkdir(exist_ok=True)
        else:
            yield path, target


def _is_among(target: Path, names: Collection[str]) -> bool:
    return any("/".join(target.parts[first:]) in names for first in range(1, len(target.parts)))


def _save(target: Path, to: Path, writer: Writer) -> Path:
    (home := to.parent / _REPLACED).mkdir(exist_ok=True)
    (home / ".gitignore").write_text("*\n")
    own = Path(tempfile.mkdtemp(prefix=f"{writer.job_id}-", dir=home), target.relative_to(to.parent))
    own.parent.mkdir(parents=True)
    return Path(shutil.copy2(target, own))


def _name_of_part(path: Path, target: Path, writer: Writer, earlier: Writer | None) -> Path:
    """Two jobs that append the same text get two files. A job that is read twice gets one."""
    own = target.with_name(f"{target.name}.{hashlib.sha256(writer.job_id.encode()).hexdigest()[:8]}")
    is_taken = _differs(path, target) or (target.exists() and earlier is not None and earlier.job_id != writer.job_id)
    return own if is_taken or own.exists() else target


def _differs(path: Path, target: Path) -> bool:
    return target.is_file() and not filecmp.cmp(path, target, shallow=False)
