"""Turns the notes of a worker into warnings. `on_worker/_ciro/missed.py` says what it has asked for in vain.

Invariant: a note is a stranger's text. It makes nothing travel, and causes only a few listings of local directories.
"""

import glob
import itertools
import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Any

from ..on_worker._ciro.missed import NOTED_MAX, digest_of
from .advice import MODELS
from .origin import Origin
from .remote_errors import printable

# A pattern is followed through so many names with wildcards. `**` stands for fewer directories than that.
_WILDCARDS_MAX = 3
_MATCHES_MAX = 1000
_OF_WORKER = ("/proc/", "/sys/", "/dev/", "outputs/", "//")


def warn(origin: Origin, notes: dict[str, Any]) -> None:
    """Blocks."""
    if left := notes.get("left"):
        names = ", ".join(printable(name[:200]) for name in left[:5])
        advice = 'return their Path, or name their directory in writes=["…"]'
        origin.warned.once("left", f"the function has written files that stay on the worker, such as {names}: {advice}")
    for name in (it for it in notes.get("changed", [])[:5] if {".", it.partition("/")[0]} & {*origin.sent_names}):
        text = f"the function has changed {printable(name[:200])} of files=, and the file here stays as it is"
        origin.warned.once("changed", f"{text}: send its directory in files=, and name that in writes=[…] too")
    for name in (it for it in notes.get("unsearched", [])[:NOTED_MAX] if it in origin.sent_names):
        text = f"a recursive search of the function has not entered the shared directory {name}, which is a link there"
        origin.warned.once(f"unsearched {name}", f"{text}: start the search in it, or send it in files=")
    if notes.get("has_downloaded"):
        origin.warned.once("download", f"the function downloads a model again in each new process. {MODELS}")
    for name, digest in itertools.islice(notes.get("variables", {}).items(), NOTED_MAX):
        if name.isprintable() and digest_of(os.environ.get(name)) not in (None, digest):
            text = f"the function has looked for the variable {name}, which is set here and not on workers"
            origin.warned.once(f"variable {name}", f"{text}: pass it in env=, or in secrets=")
    for pattern in notes.get("paths", [])[:NOTED_MAX]:
        if found := next(_unsent_matches(pattern[:4096], origin), None):
            _warn_of_path(found, origin)


def _warn_of_path(path: Path, origin: Origin) -> None:
    if path.is_absolute() or path.parts[0] == "..":
        subject, advice = path.parent, f"pass it in shared={{{path.name!r}: Path(…)}}, and use that relative name"
    else:
        option = "files" if any(it.is_relative_to(Path(path.parts[0]).absolute()) for it in origin.writes) else "shared"
        subject, advice = Path(path.parts[0]), f"add {option}={{{path.parts[0]!r}: Path({path.parts[0]!r})}}"
    text = f"the function has looked for {path}, which exists here and not on the worker: {advice}"
    text += ". If it writes there, name the directory in writes=[…] instead" * path.is_dir()
    origin.warned.once(f"path {subject}", printable(text))


def _unsent_matches(pattern: str, origin: Origin) -> Iterator[Path]:
    if f"{pattern}/".startswith(_OF_WORKER) or "\\" in pattern or not pattern.isprintable():
        return
    first, _, rest = pattern.partition("/")
    # A listing of the working directory is reported also if it has found something.
    sent = {PurePosixPath(it).parts[:1] for it in origin.sent_names} if "*" in first or "?" in first else set()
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
