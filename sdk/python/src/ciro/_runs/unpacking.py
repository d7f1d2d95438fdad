"""Unpacks an archive of a run into a new directory, under the names that its files have for the user.

Invariant, since a stranger's worker chooses every byte of the archive: only regular files and directories are written,
only below that directory, and never through a link.
"""

import contextlib
import errno
import filecmp
import json
import math
import os
import re
import shutil
import tarfile
from pathlib import Path, PurePosixPath
from typing import IO

from .._errors import CiroError
from . import ages
from .on_worker._ciro_run.names import some
from .on_worker._ciro_run.plan import (
    CHANGES,
    END,
    HOME,
    LEFT_OUT,
    LOG,
    OWNER,
    PARTS,
    PROJECT,
    TEMPORARY,
    TEMPORARY_OF_PART,
    UTILIZATION,
    End,
    is_private,
)

_HOME, _PARENT, TMP = "ciro-home", "ciro-parent", "ciro-tmp"
RECORD = "ciro-run.json"
# For what a run with several commands has written beside them, as in its installation.
_SHARED = "shared"
_VAR_TMP = "var-tmp"
_TEXT_BYTES_MAX = 16 << 10
_NUMBERS_BYTES_MAX = 2 << 20
_METRICS_MAX, _NAME_CHARS_MAX = 100, 80
_NOT_ON_WINDOWS = re.compile(
    r'[<>:"\\|?*\x00-\x1f]|[ .]$|^(con|prn|aux|nul|com\d|lpt\d|conin\$|conout\$)(?=\.|$)', re.I
)


class Draft:
    """The files of an archive. With the `number` of one of several commands, only those of that one."""

    def __init__(self, root: Path, number: int | None = None) -> None:
        self.root, self._number = root, number
        self.end: End | None = None
        # The means and the peaks of the attempt.
        self.use: dict[str, float] = {}
        self._notes_of_run: list[str] | None = None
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
        if self._notes_of_run is not None:
            self.notes = [*(self.notes or []), *self._notes_of_run * (self._number == 0)]
        for name, modified_ns in ages.times_in(file):
            own = self._own_path(tuple(name.split("/")))
            if own and (local := _local_name(own) or "") in self.sizes:
                os.utime(self.root / local, ns=(modified_ns, modified_ns))

    def _add(self, tar: tarfile.TarFile, entry: tarfile.TarInfo) -> None:
        whole = PurePosixPath(entry.name).parts
        parts = self._own_path(whole)
        if entry.isdir() or parts is None:
            return
        content = tar.extractfile(entry) if entry.isfile() and not entry.issparse() else None
        if content is None or not parts or not all(map(_is_safe, parts)):
            self.refused.append(entry.name)
        elif whole == (END,) and self._number is not None:
            self._notes_of_run = _notes_in(content.read(_NUMBERS_BYTES_MAX))
        elif parts == (END,):
            text = content.read(_NUMBERS_BYTES_MAX)
            self.notes, self.end = _notes_in(text), _end_in(text)
        elif parts == (UTILIZATION,):
            self.use = _use_in(content.read(_TEXT_BYTES_MAX))
        elif parts == (LEFT_OUT,):
            self._left_out = content.read(_TEXT_BYTES_MAX).decode(errors="replace")
        elif name := _local_name(parts):
            self._write(name, content, entry)

    def _own_path(self, parts: tuple[str, ...]) -> tuple[str, ...] | None:
        """The path that it would have in a run of its own. The first command also gets what is nobody's."""
        if self._number is None or parts in ((END,), (UTILIZATION,), (LEFT_OUT,)):
            return parts
        if parts[:1] == (PARTS,):
            return parts[2:] if parts[1:2] == (str(self._number),) else None
        if parts[:1] == (TEMPORARY,) and parts[2:] and parts[2].startswith(TEMPORARY_OF_PART):
            return (*parts[:2], *parts[3:]) if parts[2] == f"{TEMPORARY_OF_PART}{self._number}" else None
        if self._number or parts in ((CHANGES,), (OWNER,)):
            return None
        return parts if parts[:1] == (TEMPORARY,) else (_SHARED, *parts)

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


def _end_in(content: bytes) -> End | None:
    """Takes only numbers, and short names for them."""
    with contextlib.suppress(ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError):
        told = json.loads(content)
        end: End = {"exit_code": int(told["exit_code"]) & 0xFF, "is_interrupted": bool(told.get("is_interrupted"))}
        if "seconds" in told:
            end["seconds"] = int(told["seconds"] * 1000) / 1000
        metrics = list(told.get("metrics", {}).items())[:_METRICS_MAX]
        end["metrics"] = {name[:_NAME_CHARS_MAX]: _number_of(value) for name, value in metrics}
        return end
    return None


def _number_of(value: float | str) -> float | str:
    number = float(value)
    if not math.isfinite(number):
        return str(number)
    return int(value) if isinstance(value, int) else number


def _use_in(content: bytes) -> dict[str, float]:
    with contextlib.suppress(ValueError, AttributeError, OverflowError, RecursionError):
        numbers = {key: it for key, it in json.loads(content).items() if isinstance(it, int | float)}
        return {key[:_NAME_CHARS_MAX]: it for key, it in numbers.items() if math.isfinite(it)}
    return {}


def _local_name(parts: tuple[str, ...]) -> str | None:
    """The path below the run's directory for one below `outputs`. None for our files that no later run needs."""
    top, *rest = parts = tuple(map(for_windows, parts)) if os.name == "nt" else parts
    if parts == (CHANGES,):
        return CHANGES
    if top == TEMPORARY and rest[1:]:
        name = "/".join([TMP, *rest[rest[0] != _VAR_TMP :]])
    elif rest and top in (PROJECT, HOME) and parts not in ((PROJECT, LOG), (PROJECT, RECORD)):
        name = "/".join(rest if top == PROJECT else [_HOME, *rest])
    else:
        name = top if not rest and (top == LOG or top.startswith(".ciro-")) else "/".join([_PARENT, *parts])
    return None if name.lower().startswith(".ciro-") else name


def name_on_worker(parts: tuple[str, ...]) -> str | None:
    """The path below `outputs` for one below the run's directory. None for a file that no run starts with."""
    top, *rest = parts = tuple(map(from_windows, parts)) if os.name == "nt" else parts
    if parts == (CHANGES,):
        return CHANGES
    if top in (LOG, RECORD) or top.startswith(".ciro-") or any(map(is_private, parts)):
        return None
    temporary = [TEMPORARY, *rest] if rest[:1] == [_VAR_TMP] else [TEMPORARY, "tmp", *rest]
    return "/".join({_HOME: [HOME, *rest], _PARENT: rest, TMP: temporary}.get(top, [PROJECT, *parts]))
