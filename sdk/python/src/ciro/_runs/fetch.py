"""Brings a run's files into a directory of their own.

Invariants, since a stranger's worker chooses every byte of the archive

* Only regular files and directories are written, only below that directory, and never through a link.
* A file is replaced only if an earlier fetch of the same run has written it, and nobody has changed it.
* No file is deleted.
"""

import contextlib
import json
import os
import re
import shutil
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import IO, Any, NamedTuple

from .._errors import ApiError, CiroError
from .._transport import Transport
from .archives import Archive, archives_of, downloaded, is_gone
from .on_worker._ciro_run.names import some
from .on_worker._ciro_run.plan import END, HOME, LOG, PROJECT, is_private
from .run import Run

# What a fetch has written into a directory.
_RECORD = ".ciro-fetched"
_HOME, _PARENT = "ciro-home", "ciro-parent"
# The worker names in it what a result lacks.
_LEFT_OUT = "ciro-left-out.txt"
_TEXT_BYTES_MAX = 16 << 10
_NOT_ON_WINDOWS = re.compile(r'[<>:"\\|?*\x00-\x1f]|[ .]$|^(con|prn|aux|nul|com\d|lpt\d|conin\$|conout\$)(\.|$)', re.I)


class Fetched(NamedTuple):
    directory: Path
    archive: Archive
    # By their paths below the directory.
    sizes: dict[str, int]
    # What the runner has noted at the command's end. None if the files were saved before that.
    notes: list[str] | None
    # Sentences on files that should be there, and are not.
    losses: list[str]


def usual_directory(run: Run) -> Path:
    """Another run may have had the same name."""
    directory = Path.home() / "ciro-runs" / _as_directory(run.project) / _as_directory(run.name)
    return directory if _is_free_for(directory, run.id) else directory.with_name(f"{directory.name}-{run.id[-8:]}")


def _as_directory(name: str) -> str:
    return re.sub(r"[^\w.+-]", "_", name).strip(".")[:100] or "_"


def check_directory(directory: Path, job_id: str = "") -> None:
    """For a directory that the user has named."""
    if not _is_free_for(directory, job_id):
        raise CiroError("not_empty", f"{directory} is not an empty directory", "Name a new or empty one with --into.")
    nearest = next(above for above in [directory, *directory.absolute().parents] if above.exists())
    if not nearest.is_dir() or not os.access(nearest, os.W_OK):
        raise CiroError("not_writable", f"you cannot write to {nearest}", "Name another directory with --into.")


def _is_free_for(directory: Path, job_id: str) -> bool:
    if not os.path.lexists(directory):
        return True
    return directory.is_dir() and (not any(directory.iterdir()) or _record_in(directory).get("job") == job_id)


def _record_in(directory: Path) -> dict[str, Any]:
    with contextlib.suppress(OSError, ValueError):
        return dict(json.loads((directory / _RECORD).read_bytes()))
    return {}


def was_fetched(run: Run) -> bool:
    return bool(_record_in(usual_directory(run)).get("has_ended"))


async def fetch(transport: Transport, run: Run, directory: Path) -> Fetched | None:
    """None if the run has saved nothing."""
    missed: list[str] = []
    archives = await archives_of(transport, run)
    for archive in archives:
        try:
            async with downloaded(archive, directory.parent if not directory.exists() else directory) as file:
                fetched = _unpack(file, archive, directory, run)
            return fetched._replace(losses=[*missed, *fetched.losses])
        except ApiError as error:
            if archive is archives[-1] or not is_gone(error):
                raise
            missed.append(f"its newest files cannot be read: {error.detail}")
    return None


def _unpack(file: IO[bytes], archive: Archive, directory: Path, run: Run) -> Fetched:
    earlier = _record_in(directory).get("files", {})
    directory.mkdir(exist_ok=True)
    # An interrupted fetch leaves a directory that the next one recognises.
    _write_record(directory, {"job": run.id, "files": earlier})
    with tempfile.TemporaryDirectory(prefix=".ciro-", dir=directory) as name:
        draft = _Draft(Path(name))
        try:
            with tarfile.open(fileobj=file, mode="r:") as tar:
                for entry in tar:
                    draft.add(tar, entry)
        except tarfile.TarError as error:
            raise CiroError("bad_archive", f"the worker's archive is damaged: {error}") from None
        blocked = [name for name in draft.sizes if not _may_write(directory, name, earlier.get(name))]
        if blocked:
            detail = f"these in {directory} were changed after the last fetch: {some(blocked)}"
            raise CiroError("not_empty", detail, "Name a new directory with --into.")
        stamps = {name: _stamp(draft.root / name) for name in draft.sizes}
        _write_record(directory, {"job": run.id, "files": earlier | stamps, "has_ended": run.has_ended})
        for name in draft.sizes:
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (draft.root / name).replace(directory / name)
    return Fetched(directory, archive, draft.sizes, draft.notes, draft.losses())


def _write_record(directory: Path, record: dict[str, Any]) -> None:
    draft = directory / f"{_RECORD}.new"
    draft.write_text(json.dumps(record))
    draft.replace(directory / _RECORD)


def _stamp(path: Path) -> list[int]:
    about = path.lstat()
    return [about.st_size, about.st_mtime_ns]


def _may_write(directory: Path, name: str, stamp: list[int] | None) -> bool:
    above = (directory / it for it in list(PurePosixPath(name).parents)[:-1])
    if any(os.path.lexists(it) and (it.is_symlink() or not it.is_dir()) for it in above):
        return False
    return not os.path.lexists(directory / name) or _stamp(directory / name) == stamp


class _Draft:
    """The files of an archive, in a new directory."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.sizes: dict[str, int] = {}
        self.notes: list[str] | None = None
        self._refused: list[str] = []
        self._left_out = ""

    def add(self, tar: tarfile.TarFile, entry: tarfile.TarInfo) -> None:
        parts = PurePosixPath(entry.name).parts
        if entry.isdir():
            return
        content = tar.extractfile(entry) if entry.isfile() and not entry.issparse() else None
        if content is None or not parts or not all(map(_is_safe, parts)):
            self._refused.append(entry.name)
        elif parts == (END,):
            self.notes = _notes_in(content.read(_TEXT_BYTES_MAX))
        elif parts == (_LEFT_OUT,):
            self._left_out = content.read(_TEXT_BYTES_MAX).decode(errors="replace")
        elif name := _local_name(parts):
            self._write(name, content, entry)

    def _write(self, name: str, content: IO[bytes], entry: tarfile.TarInfo) -> None:
        path = self.root / name
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            file = path.open("xb")
        except (OSError, ValueError):
            # Such as a name that occurs twice, is too long, or differs only in case on a Mac.
            return self._refused.append(name)
        with file:
            shutil.copyfileobj(content, file, 1 << 20)
        if entry.mode & 0o100:
            path.chmod(path.stat().st_mode | 0o100)
        self.sizes[name] = entry.size

    def losses(self) -> list[str]:
        refused = [f"these cannot be written here: {some([it[:200] for it in self._refused])}"] if self._refused else []
        return refused + ([f"the worker has left out {some(self._left_out.splitlines())}"] if self._left_out else [])


def _is_safe(part: str) -> bool:
    is_special = part in ("/", "//", "..") or is_private(part.lower())
    return not is_special and not (os.name == "nt" and _NOT_ON_WINDOWS.search(part))


def _notes_in(content: bytes) -> list[str]:
    with contextlib.suppress(ValueError, TypeError, KeyError, RecursionError):
        return [str(note)[:500] for note in json.loads(content)["notes"][:10]]
    return []


def _local_name(parts: tuple[str, ...]) -> str | None:
    """The path below the run's directory for one below `outputs`. None for our own hidden files."""
    top, *rest = parts
    if rest and top in (PROJECT, HOME):
        name = "/".join(rest if top == PROJECT else [_HOME, *rest])
    else:
        name = top if not rest and (top == LOG or top.startswith(".ciro-")) else "/".join([_PARENT, *parts])
    return None if name.lower().startswith(".ciro-") else name


def entries_in(directory: Path, job_id: str) -> Iterator[tuple[str, Path]]:
    """The files in a run's directory, with their paths below `outputs`. None if it is not that run's."""
    if _record_in(directory).get("job") != job_id:
        return
    for path in sorted(filter(Path.is_file, directory.rglob("*"))):
        top, *rest = parts = path.relative_to(directory).parts
        if top != LOG and not top.startswith(".ciro-") and not any(map(is_private, parts)):
            yield "/".join({_HOME: [HOME, *rest], _PARENT: rest}.get(top, [PROJECT, *parts])), path
