"""Judges the notes of a worker: what the calls have missed there, and what they have left there.

`on_worker/_ciro/missed.py` and `left_files.py` write them. Only this machine knows whether they are differences.

Invariant: a note is a stranger's text. It makes nothing travel, and causes only a few listings of local directories.
"""

import contextlib
import glob
import itertools
import os
import time
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from ..on_worker._ciro.missed import NOTED_MAX, digest_of
from .origin import Origin

# A pattern is followed through so many names with wildcards. `**` stands for fewer directories than that.
_WILDCARDS_MAX = 3
_MATCHES_MAX = 1000
_NAMED_MAX = 5
_OF_WORKER = ("/proc/", "/sys/", "/dev/", "outputs/", "//")
# No option passes these.
_WORKERS_VARIABLES = ("CIRO_", "CUDA_VISIBLE_DEVICES")
_RELATIVE = 'Write to a relative path, such as Path("out", name), and name that directory in writes=["out"].'
_SCRATCH = "Scratch files belong into a directory of tempfile."


class Difference(NamedTuple):
    # It continues "the function ".
    what: str
    fix: str


def missed(origin: Origin, notes: dict[str, Any]) -> Iterator[Difference]:
    """What the calls would have found here. Blocks."""
    for name in (it for it in notes.get("unsearched", [])[:NOTED_MAX] if it in origin.sent_names):
        what = f"has not entered the shared directory {name} in a recursive search, because it is a link there"
        yield Difference(what, f"Start the search in {name}, or send it in files=.")
    noted = itertools.islice(notes.get("variables", {}).items(), NOTED_MAX)
    if names := [name for name, digest in noted if _is_only_here(name, digest)]:
        pairs = ", ".join(f"{name!r}: os.environ[{name!r}]" for name in names)
        what = f"has looked for the variable {' and '.join(names)}, which is set here and not on workers"
        yield Difference(what, f"Add env={{{pairs}}}, or secrets= for a secret.")
    first_job_at = origin.submitted_at - float(notes.get("first_secs_ago", 0))
    paths = _existing(notes.get("paths", []), origin, origin.submitted_at)
    paths += _existing(notes.get("first_paths", []), origin, first_job_at)
    yield from _of_inputs(list(dict.fromkeys(paths)), origin)
    for path in _existing(notes.get("directories", []), origin, float("inf"))[:_NAMED_MAX]:
        fix = _RELATIVE if _is_far(path) else f"Add writes=[{path.parts[0]!r}]."
        yield Difference(f"has tried to write into {path}, which exists here and not on the worker", fix)


def lost(origin: Origin, notes: dict[str, Any]) -> Iterator[Difference]:
    """What the calls have done to files that do not come back. Blocks."""
    if (left := [it[:200] for it in notes.get("left", [])[:_NAMED_MAX]]) or notes.get("has_left"):
        tops = sorted({it.partition("/")[0] for it in left})
        is_in_directories = left and all("/" in it for it in left)
        fix = f"Add writes={tops!r}." if is_in_directories else _RELATIVE
        examples = f", such as {', '.join(left)}" * bool(left)
        yield Difference(f"has written files that stay on the worker{examples}", f"{fix} {_SCRATCH}")
    if outside := [it[0][:200] for it in notes.get("outside", [])[:NOTED_MAX] if _is_lost(origin, *it)]:
        what = f"has written files that stay on the worker, such as {', '.join(outside[:_NAMED_MAX])}"
        yield Difference(what, f"{_RELATIVE} {_SCRATCH}")
    if name := _first_local(notes.get("changed", []), origin):
        what = f"has changed {name} of files=, and the file here stays as it is"
        yield Difference(what, "Send its directory in files=, and name that in writes= too.")
    if name := _first_local(notes.get("deleted", []), origin):
        what = f"has deleted or moved {name} of files=, and the file here stays"
        yield Difference(what, "Let it only read or copy the file, and delete it here afterwards.")


def _is_only_here(name: str, digest: object) -> bool:
    can_be_passed = name.isprintable() and not name.startswith(_WORKERS_VARIABLES)
    return can_be_passed and digest_of(os.environ.get(name)) not in (None, digest)


def _first_local(names: list[str], origin: Origin) -> str | None:
    local = {it.partition("/")[0] for it in origin.local_names}
    return next((it[:200] for it in names[:_NAMED_MAX] if {".", it.partition("/")[0]} & local), None)


def _is_lost(origin: Origin, path: str, is_named: bool, inode: int, time_ns: int) -> bool:
    """What a library writes by itself elsewhere is its cache. A worker that has this disk too has written here."""
    is_in_project = len(origin.directory.parts) > 2 and Path(path).is_relative_to(origin.directory)
    if not is_named and not is_in_project:
        return False
    with contextlib.suppress(OSError, ValueError):
        if not path.startswith(_OF_WORKER) and "\\" not in path:
            about = os.lstat(path)
            return about.st_ino != inode or about.st_mtime_ns < time_ns
    return True


def _is_far(path: Path) -> bool:
    return path.is_absolute() or path.parts[0] == ".."


def _of_inputs(paths: list[Path], origin: Origin) -> Iterator[Difference]:
    what = "has looked for {}, which exists here and not on the worker"
    unwanted = "If it should not find that, name it in exclude=."
    for path in list(filter(_is_far, paths))[:_NAMED_MAX]:
        fix = f"Pass it in shared={{{path.name!r}: Path(…)}}, and use that relative name."
        if origin.directory in path.parents and ".." not in path.parts:
            relative = path.relative_to(origin.directory)
            fix = f"Use relative paths, such as {relative}, with {_options_for([relative], origin)}."
        yield Difference(what.format(path), f"{fix} {unwanted}")
    if near := [it for it in paths if not _is_far(it)]:
        yield Difference(what.format(near[0]), f"Add {_options_for(near, origin)}. {unwanted}")


def _options_for(paths: list[Path], origin: Origin) -> str:
    """An empty directory is one that the calls are to fill."""
    tops = sorted({it.parts[0] for it in paths})
    if len(tops) > _NAMED_MAX:
        return 'files={".": Path()}'
    filled = [top for top in tops if any(it.is_relative_to(origin.directory / top) for it in origin.writes)]
    empty = [
        top for top in tops if top not in filled and os.path.isdir(top) and not any(_matches(f"{glob.escape(top)}/*"))
    ]
    shared = [top for top in tops if top not in filled and top not in empty]
    options = [f"writes={empty!r}"] * bool(empty)
    for option, names in [("files", filled), ("shared", shared)]:
        pairs = ", ".join(f"{name!r}: Path({name!r})" for name in names)
        options += [f"{option}={{{pairs}}}"] * bool(names)
    return ", ".join(options)


def _existing(patterns: list[str], origin: Origin, asked_at: float) -> list[Path]:
    """A match of each pattern. For one of the working directory's own entries, a few."""
    found: list[Path] = []
    for pattern in patterns[:NOTED_MAX]:
        matches = (it for it in _unsent_matches(pattern[:4096], origin) if not _is_newer(it, asked_at))
        wanted = (it for it in matches if not _is_unwanted(it, origin))
        found += itertools.islice(wanted, _NAMED_MAX + 1 if _lists_top(pattern) else 1)
    return found


def _is_unwanted(path: Path, origin: Origin) -> bool:
    patterns = [it.strip("/") for it in origin.exclude if it.strip("/.")]
    return any(above.match(pattern) for above in [path, *path.parents] for pattern in patterns)


def _is_newer(path: Path, moment: float) -> bool:
    """A local call would not have found it either. It may be what that very call has written."""
    with contextlib.suppress(OSError):
        return moment < path.stat().st_mtime <= time.time() + 1
    return False


def _lists_top(pattern: str) -> bool:
    first = pattern.partition("/")[0]
    return "*" in first or "?" in first


def _unsent_matches(pattern: str, origin: Origin) -> Iterator[Path]:
    if f"{pattern}/".startswith(_OF_WORKER) or "\\" in pattern or not pattern.isprintable():
        return
    first, _, rest = pattern.partition("/")
    # A listing of the working directory is reported also if it has found something.
    sent = {PurePosixPath(it).parts[:1] for it in origin.sent_names} if _lists_top(pattern) else set()
    if () in sent:
        return
    roots = {"~": [Path.home()], ".ciro-modules": sorted(origin.modules.directories())}.get(first)
    for local in [os.path.join(glob.escape(str(it)), rest) for it in roots] if roots is not None else [pattern]:
        found = map(Path, itertools.islice(_matches(local), _MATCHES_MAX))
        yield from (it for it in found if it.parts and it.parts[:1] not in {*sent, ("outputs",)})


def _matches(pattern: str) -> Iterator[str]:
    for depth in range(_WILDCARDS_MAX if "**" in pattern else 1):
        names = [it for name in pattern.split("/") for it in (["*"] * depth if name == "**" else [name])]
        if sum(map(glob.has_magic, names)) <= _WILDCARDS_MAX:
            yield from glob.iglob("/".join(names))
