"""Unpacks an archive of a run into a new directory, under the names that its files have for the user.

Invariant, since a stranger's worker chooses every byte of the archive: only regular files and directories are written,
only below that directory, and never through a link.
"""

import contextlib
import errno
import filecmp
import json
import os
import re
import shutil
import tarfile
from pathlib import Path, PurePosixPath
from typing import IO

from .._errors import CiroError
from . import ages
from .on_worker._ciro_run.names import some
from .on_worker._ciro_run.plan import CHANGES, END, HOME, LEFT_OUT, LOG, PROJECT, TEMPORARY, UTILIZATION, is_private

_HOME, _PARENT, TMP = "ciro-home", "ciro-parent", "ciro-tmp"
SUMMARY = "ciro-utilization.json"
_VAR_TMP = "var-tmp"
_TEXT_BYTES_MAX = 16 << 10
_NOT_ON_WINDOWS = re.compile(
    r'[<>:"\\|?*\x00-\x1f]|[ .]$|^(con|prn|aux|nul|com\d|lpt\d|conin\$|conout\$)(?=\.|$)', re.I
)


class Draft:
    """The files of an archive."""

    def __init__(self, root: Path) -> None:
        self.root = root
        # By their paths below the root.
        self.sizes: dict[str, int] = {}
        # What the runner has noted at the command's end. None if the files were saved before that.
        self.notes: list[str] | None = None
        # The entries that this machine cannot have.
        self.refused: list[str] = []
        self._left_out = ""

    def unpack(self, file: IO[bytes]) -> None:
        try:
            with tarfile.open(fileobj=file, mode="r:") as tar:
                for entry in tar:
                    self._add(tar, entry)
        except tarfile.TarError as error:
            raise CiroError("bad_archive", f"the worker's archive is damaged: {error}") from None
        for name, modified_ns in ages.times_in(file):
            if (local := _local_name(tuple(name.split("/"))) or "") in self.sizes:
                os.utime(self.root / local, ns=(modified_ns, modified_ns))

    def _add(self, tar: tarfile.TarFile, entry: tarfile.TarInfo) -> None:
        parts = PurePosixPath(entry.name).parts
        if entry.isdir():
            return
        content = tar.extractfile(entry) if entry.isfile() and not entry.issparse() else None
        if content is None or not parts or not all(map(_is_safe, parts)):
            self.refused.append(entry.name)
        elif parts == (END,):
            self.notes = _notes_in(content.read(_TEXT_BYTES_MAX))
        elif parts == (LEFT_OUT,):
            self._left_out = content.read(_TEXT_BYTES_MAX).decode(errors="replace")
        elif name := _local_name(parts):
            self._write(name, content, entry)

    def _write(self, name: str, content: IO[bytes], entry: tarfile.TarInfo) -> None:
        path = self.root / name
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            file = path.open("xb")
        except (OSError, ValueError) as error:
            if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise
            # Such as a name that occurs twice, is too long, or differs only in case on a Mac.
            return self.refused.append(name)
        with file:
            shutil.copyfileobj(content, file, 1 << 20)
        if entry.mode & 0o100:
            path.chmod(path.stat().st_mode | 0o100)
        self.sizes[name] = entry.size

    def drop_files_in(self, newer: "Draft") -> None:
        """Leaves the files that differ from those of a newer archive, or that it lacks."""
        for name in self.sizes.keys() & newer.sizes.keys():
            if filecmp.cmp(self.root / name, newer.root / name, shallow=False):
                del self.sizes[name]
                (self.root / name).unlink()

    def on_refused(self) -> list[str]:
        return [f"these cannot be written here: {some([it[:200] for it in self.refused])}"] if self.refused else []

    def on_left_out(self) -> list[str]:
        return [f"the worker has left out {some(self._left_out.splitlines())}"] if self._left_out else []


def _is_safe(part: str) -> bool:
    return part not in ("/", "//", "..") and not is_private(part.lower())


def for_windows(part: str) -> str:
    """Spells what Windows forbids in a name as a URL does, such as `12%3A00` for `12:00`."""
    return _NOT_ON_WINDOWS.sub(lambda found: f"%{ord(found[0][0]):02X}{found[0][1:]}", part)


def from_windows(part: str) -> str:
    plain = re.sub("%([0-7][0-9A-F])", lambda code: chr(int(code[1], 16)), part)
    return plain if for_windows(plain) == part and "/" not in plain and plain.strip(".") else part


def _notes_in(content: bytes) -> list[str]:
    with contextlib.suppress(ValueError, TypeError, KeyError, RecursionError):
        return [str(note)[:500] for note in json.loads(content)["notes"][:10]]
    return []


def _local_name(parts: tuple[str, ...]) -> str | None:
    """The path below the run's directory for one below `outputs`. None for our files that no later run needs."""
    top, *rest = parts = tuple(map(for_windows, parts)) if os.name == "nt" else parts
    if parts == (CHANGES,):
        return CHANGES
    if parts == (UTILIZATION,):
        return SUMMARY
    if top == TEMPORARY and rest[1:]:
        name = "/".join([TMP, *rest[rest[0] != _VAR_TMP :]])
    elif rest and top in (PROJECT, HOME) and parts not in ((PROJECT, LOG), (PROJECT, SUMMARY)):
        name = "/".join(rest if top == PROJECT else [_HOME, *rest])
    else:
        name = top if not rest and (top == LOG or top.startswith(".ciro-")) else "/".join([_PARENT, *parts])
    return None if name.lower().startswith(".ciro-") else name


def name_on_worker(parts: tuple[str, ...]) -> str | None:
    """The path below `outputs` for one below the run's directory. None for a file that no run starts with."""
    top, *rest = parts = tuple(map(from_windows, parts)) if os.name == "nt" else parts
    if parts == (CHANGES,):
        return CHANGES
    if top in (LOG, SUMMARY) or top.startswith(".ciro-") or any(map(is_private, parts)):
        return None
    temporary = [TEMPORARY, *rest] if rest[:1] == [_VAR_TMP] else [TEMPORARY, "tmp", *rest]
    return "/".join({_HOME: [HOME, *rest], _PARENT: rest, TMP: temporary}.get(top, [PROJECT, *parts]))
