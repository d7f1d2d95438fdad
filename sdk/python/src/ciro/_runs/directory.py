"""The directory with a run's files on this machine, and its record of what fetches have written there.

Invariants

* A file is replaced only if an earlier fetch of the same run has written it, and nobody has changed it.
* No file is deleted, and nothing is written through a link.
* A fetch that is killed at any moment leaves a directory that the next one completes.
"""

import contextlib
import hashlib
import json
import os
import re
import shutil
import tempfile
import urllib.parse
import uuid
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from .. import _own_files
from .._errors import CiroError
from .combinations import Values, label_of
from .on_worker._ciro_run.names import some
from .run import Part, Run
from .screen import say
from .unpacking import name_on_worker

# The earlier versions of files that may be half written, and the files of an attempt that no later one has continued.
EARLIER, OF_ATTEMPT = "ciro-earlier", "ciro-attempt-"
_RECORD = ".ciro-fetched"
_NEW_RECORD = f"{_RECORD}.new"
_DRAFT = ".ciro-draft-"
# With more files, one sync of all disks is faster than one of each file.
_SYNCED_FILES_MAX = 100
_NAME_BYTES_MAX = 160

Record = dict[str, Any]


def directory_for(part: Part, into: Path | None = None) -> Path:
    """`into` is that of a single run, or that of a sweep. Another run may have had the same name or values."""
    run = part.run
    if into and not run.sweep:
        return into
    own = _own_directory(run.project, run.name, part.values())
    if run.sweep and record_in(own).get("job") != part.id():
        in_sweep = (into or sweep_directory(run.project, run.sweep)) / own.name
        if _is_free_for(in_sweep, part.id()):
            return in_sweep
    return own if _is_free_for(own, part.id()) else own.with_name(f"{own.name}-{run.id[-8:]}{part.number or ''}")


def sweep_directory(project: str, sweep: str) -> Path:
    """The directory of its last `--into`, while that exists."""
    with contextlib.suppress(OSError):
        if (chosen := Path(os.fsdecode(_pointer(project, sweep).read_bytes()))).is_dir():
            return chosen
    return usual_directory(project, sweep)


def usual_directory(project: str, name: str) -> Path:
    return Path.home() / "ciro-runs" / _as_directory(project) / _as_directory(name)


def _pointer(project: str, sweep: str) -> Path:
    return _own_files.cache_directory() / "directories" / _as_directory(project) / _as_directory(sweep)


def remember_directory(run: Run, into: Path) -> None:
    """So that later commands find the files of its sweep."""
    if run.sweep:
        _own_files.write(_pointer(run.project, run.sweep), os.fsencode(into.absolute()), is_durable=False)


def places_of(parts: Iterable[Part], into: Path | None) -> str:
    """Names the directories that have those of the commands of a sweep."""
    return some(list(dict.fromkeys(str(directory_for(part, into).parent) for part in parts)))


def _own_directory(project: str, name: str, values: Values) -> Path:
    return usual_directory(project, name) / _as_values(values)


def make_way_for(part: Part, into: Path | None) -> None:
    """Moves the directory of the run that this one repeats out of that of the sweep, to that run's own name."""
    run, values = part.run, part.values()
    if not run.sweep:
        return
    taken = (into or sweep_directory(run.project, run.sweep)) / _as_values(values)
    found = record_in(taken).get("run", {})
    if found.get("values") == values and found.get("sweep") == run.sweep and found["index"] < run.position()[0]:
        aside = _own_directory(run.project, found["name"], values)
        if not os.path.lexists(aside):
            aside.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(taken, aside)
            say(f"{run.name} repeats {label_of(values)}, so the files of {found['name']} have moved to {aside}")


def _as_directory(name: str) -> str:
    return re.sub(r"[^\w.+-]", "_", name).strip(".")[:100] or "_"


def _as_values(values: Values) -> str:
    """Such as `seed=1,lr=0.1`, which TensorBoard shows as the run's name. Different values give different names."""
    name = re.sub(
        r"[^\w.+=,-]|^\.|\.$", lambda found: urllib.parse.quote(found[0], "").replace(".", "%2E"), label_of(values)
    )
    encoded = name.encode()
    if len(encoded) <= _NAME_BYTES_MAX:
        return name
    return f"{encoded[:_NAME_BYTES_MAX].decode(errors='ignore')}-{hashlib.sha256(encoded).hexdigest()[:8]}"


def check_sweep_directory(directory: Path, sweep: str | None) -> None:
    """For one that the user has named. It may have other files, but not those of another sweep."""
    check_directory(directory / uuid.uuid4().hex)
    others = {record_in(path).get("run", {}).get("sweep") for path in directory.glob("*=*")} - {None, sweep}
    if others:
        raise CiroError("not_empty", f"{directory} has the files of {min(others)}", "Name another one with --into.")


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
    if not directory.is_dir():
        return False
    is_empty = all(entry.name == _NEW_RECORD for entry in directory.iterdir())
    return is_empty or record_in(directory).get("job") == job_id


def record_in(directory: Path) -> Record:
    with contextlib.suppress(OSError, ValueError):
        return dict(json.loads((directory / _RECORD).read_bytes()))
    return {}


def was_fetched(run: Run) -> bool:
    return all(record_in(directory_for(part)).get("has_ended") for part in run.parts())


def changed_files(directory: Path) -> list[str]:
    """The files of the record that were changed or deleted since."""
    stamps: dict[str, list[int]] = record_in(directory).get("files", {})
    return [name for name, stamp in stamps.items() if _stamp(directory / name) != stamp]


@contextlib.contextmanager
def drafts_in(directory: Path, job_id: str) -> Iterator[Path]:
    """Yields a place for files that are not complete yet. Those of a fetch that was killed are removed."""
    directory.mkdir(parents=True, exist_ok=True)
    for left in directory.glob(f"{_DRAFT}*"):
        shutil.rmtree(left, ignore_errors=True)
    if not record_in(directory):
        _write_record(directory, {"job": job_id})
    with tempfile.TemporaryDirectory(prefix=_DRAFT, dir=directory) as name:
        yield Path(name)


def place(directory: Path, drafts: Mapping[str, Path], about: Record) -> None:
    """Moves each draft to its name, durably, and adds `about` to the record."""
    record = record_in(directory)
    known: dict[str, list[int]] = record.get("files", {})
    known |= {name: stamp for name, stamp in record.get("arriving", {}).items() if _stamp(directory / name) == stamp}
    if blocked := _blocked(directory, drafts, known):
        detail = f"these in {directory} were changed after the last fetch: {some(blocked)}"
        raise CiroError("not_empty", detail, "Name a new directory with --into.")
    stamps = {name: _stamp(draft) for name, draft in drafts.items()}
    _sync(list(drafts.values()))
    arriving = {"job": record["job"], "files": known, "arriving": stamps, "version": about["version"]}
    _write_record(directory, arriving)
    for name, draft in drafts.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        draft.replace(directory / name)
    _write_record(directory, {"job": record["job"], "files": known | stamps, **about})


def _blocked(directory: Path, drafts: Mapping[str, Path], known: Mapping[str, list[int]]) -> list[str]:
    parents = {directory / above for name in drafts for above in list(PurePosixPath(name).parents)[:-1]}
    wrong = {it for it in parents if os.path.lexists(it) and (it.is_symlink() or not it.is_dir())}

    def may_write(name: str) -> bool:
        is_below_wrong = wrong and not wrong.isdisjoint((directory / name).parents)
        return not is_below_wrong and _stamp(directory / name) in (None, known.get(name))

    return [name for name in drafts if not may_write(name)]


def _sync(files: list[Path]) -> None:
    """The cluster may delete its copy right after the fetch."""
    if len(files) > _SYNCED_FILES_MAX and hasattr(os, "sync"):
        return os.sync()
    for path in files:
        with path.open("rb+") as file:
            os.fsync(file)


def write_file(directory: Path, name: str, text: str) -> None:
    """For a small file of our own, which is replaced as a whole."""
    with drafts_in(directory, "") as drafts:
        (drafts / name).write_text(text, encoding="utf-8")
        (drafts / name).replace(directory / name)


def _write_record(directory: Path, record: Record) -> None:
    with (directory / _NEW_RECORD).open("w") as file:
        file.write(json.dumps(record))
        file.flush()
        os.fsync(file)
    (directory / _NEW_RECORD).replace(directory / _RECORD)


def _stamp(path: Path) -> list[int] | None:
    """None if there is no such file."""
    try:
        about = path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return None
    return [about.st_size, about.st_mtime_ns]


def entries_in(directory: Path, job_id: str, takes_newest: bool) -> list[tuple[str, Path]]:
    """The whole files in a run's directory, with their paths below `outputs`. Empty if it is not that run's."""
    record = record_in(directory)
    if record.get("job") != job_id:
        return []
    newest: dict[tuple[str, ...], Path] = {}
    earlier: dict[tuple[str, ...], Path] = {}
    for path in filter(Path.is_file, directory.rglob("*")):
        parts = path.relative_to(directory).parts
        if parts[0] == EARLIER:
            earlier[parts[1:]] = path
        elif not parts[0].startswith(OF_ATTEMPT):
            newest[parts] = path
    whole = newest if takes_newest or record.get("is_whole", True) else newest | earlier
    return [(name, path) for parts, path in sorted(whole.items()) if parts and (name := name_on_worker(parts))]
