"""Moves the directories of `writes=` from a job's result into the client's working directory.

Invariant: a worker writes only below those directories, and not through a link inside them.
"""

import enum
import filecmp
import os
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path, PurePath
from typing import NamedTuple

from ..._uploads import digest_of


class Taking(enum.Enum):
    """Which files of a job are written."""

    ALL = enum.auto()
    # The job's failed calls were repeated, so a file that exists here may be the repaired one.
    NEW = enum.auto()
    NONE = enum.auto()


class Moved(NamedTuple):
    # The new names of files that the function has only appended to.
    renamed: list[Path]
    # The files that stay, although the job has another content for them.
    kept: list[Path]


def names_of(writes: Sequence[str | os.PathLike[str]]) -> list[str]:
    paths = [PurePath(it) for it in ([writes] if isinstance(writes, str | os.PathLike) else writes)]
    if wrong := [it for it in paths if it.anchor or ".." in it.parts or not it.parts or it.parts[0] == "outputs"]:
        raise ValueError(f"writes takes directories below the working directory, other than outputs, not {wrong[0]}")
    return [path.as_posix() for path in paths]


def move(copy: Path, to: Path, appended: Sequence[str], taking: Taking) -> Moved:
    """`copy` is a temporary directory that the decoder has made.

    A file that the function has only appended to replaces no other. It gets a new name.
    """
    moved = Moved([], []) if taking is Taking.NONE else _move_files(copy, to, appended, taking)
    shutil.rmtree(copy.parent)
    return moved


def _move_files(copy: Path, to: Path, appended: Sequence[str], taking: Taking) -> Moved:
    moved = Moved([], [])
    to.mkdir(parents=True, exist_ok=True)
    for path in sorted(copy.rglob("*")):
        target = to / path.relative_to(copy)
        if target.is_symlink():
            raise ValueError(f"it has {target}, which is a link here")
        if path.is_dir():
            target.mkdir(exist_ok=True)
            continue
        is_part = target.as_posix().endswith(tuple(f"/{name}" for name in appended))
        if is_part and _differs(path, target):
            with path.open("rb") as file:
                moved.renamed.append(target := target.with_name(f"{target.name}.{digest_of(file)[0][:8]}"))
        elif taking is Taking.NEW and _differs(path, target):
            moved.kept.append(target)
            continue
        # Two jobs may write one file, and nobody must find it half written.
        with tempfile.TemporaryDirectory(prefix=".ciro-", dir=target.parent) as beside:
            Path(shutil.move(path, beside)).replace(target)
    return moved


def _differs(path: Path, target: Path) -> bool:
    return target.is_file() and not filecmp.cmp(path, target, shallow=False)
