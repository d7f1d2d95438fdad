"""Fills `outputs` with a copy of the code, and with one link for each data file.

Invariants

* A file that an earlier attempt has saved stays. So does one of an earlier run, unless today's code has a source file
  of that name.
* An earlier run leaves no empty directory: it may be the rest of data that this run does not have.
* A copy is in the list of sent files before it exists, and appears whole. So no save takes it for a result.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import sys
import time
from collections.abc import Iterator

from .names import some
from .plan import CODE, DATA, END, HOME, LEFT_OUT, LOG, OWNER, SENT, SOURCE_SUFFIXES, TIMES


def lay_out(files: str, outputs: str, earlier_run_ns: int | None) -> None:
    is_new_job = _take_over(outputs)
    if is_new_job:
        _remove_empty_directories(outputs)
    sources = dict(_files_with_directories(os.path.join(files, CODE), outputs))
    saved = {name for name in sources if os.path.lexists(os.path.join(outputs, name))}
    replaced = {name for name in saved if is_new_job and name.endswith(SOURCE_SUFFIXES)}
    kept = saved - replaced
    _copy({name: it for name, it in sources.items() if name not in kept}, outputs, _times(files, earlier_run_ns))
    for name in sorted(os.listdir(files)):
        if name.startswith(DATA):
            kept.update(_link_data(os.path.join(files, name), outputs))
    if is_new_job:
        _tell("today's code replaces the earlier run's", replaced)
        _tell("warning: these stay as the earlier run has left them; rename the project's to use them", kept)


def _take_over(outputs: str) -> bool:
    """Removes the marks of an earlier attempt or run. Returns whether this job has not been here before."""
    job, mark = os.environ["CIRO_JOB_ID"], os.path.join(outputs, OWNER)
    _remove(os.path.join(outputs, END))
    _remove(os.path.join(outputs, LEFT_OUT))
    with contextlib.suppress(OSError), open(mark) as file:
        if file.read() == job:
            return False
    _remove(os.path.join(outputs, LOG))
    _remove(mark)
    with open(mark, "w") as file:
        file.write(job)
    return True


def _remove_empty_directories(outputs: str) -> None:
    home = os.path.join(outputs, HOME)
    for directory, _, _ in os.walk(outputs, topdown=False):
        if not (directory + "/").startswith(home + "/"):
            with contextlib.suppress(OSError):
                os.rmdir(directory)


def _times(files: str, earlier_run_ns: int | None) -> dict[str, int]:
    """They keep their order, which make relies on. No two are equal, so a file that replaces another one is noticed."""
    with open(os.path.join(files, TIMES), "rb") as file:
        listed: dict[str, int] = json.load(file)
    times, last, now = {}, 0, time.time_ns()
    for name, modified in listed.items():
        is_edited = earlier_run_ns is not None and modified > earlier_run_ns
        last = times[name] = max(modified, last + 1, now if is_edited else 0)
    return times


def _copy(sources: dict[str, os.DirEntry[str]], outputs: str, times: dict[str, int]) -> None:
    with open(os.path.join(outputs, SENT), "wb") as listed:
        for name, source in sources.items():
            listed.write(b"%d %d %b\0" % (source.stat().st_size, times.get(name, 0), os.fsencode(name)))
    draft = os.path.join(os.path.dirname(outputs), ".ciro-draft")
    for name, source in sources.items():
        shutil.copyfile(source.path, draft)
        os.chmod(draft, 0o755 if source.stat().st_mode & 0o100 else 0o644)
        os.utime(draft, ns=(time.time_ns(), times.get(name, 0)))
        os.replace(draft, os.path.join(outputs, name))


def _link_data(tree: str, outputs: str) -> list[str]:
    """Returns the names that a saved file has already."""
    place, taken = os.open(outputs, os.O_RDONLY), []
    for name, source in _files_with_directories(tree, outputs):
        try:
            os.symlink(source.path, name, dir_fd=place)
        except FileExistsError:
            taken.append(name)
    os.close(place)
    return taken


def _files_with_directories(tree: str, outputs: str) -> Iterator[tuple[str, os.DirEntry[str]]]:
    """The files of a tree with their relative paths. It makes their directories in `outputs` on the way."""
    directories = [""]
    while directories:
        directory = directories.pop()
        os.makedirs(os.path.join(outputs, directory), exist_ok=True)
        for entry in os.scandir(os.path.join(tree, directory)):
            if entry.is_dir():
                directories.append(f"{directory}{entry.name}/")
            else:
                yield directory + entry.name, entry


def _remove(path: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def _tell(what: str, names: set[str]) -> None:
    if names:
        print(f"ciro: {what}: {some(sorted(name.partition('/')[2] for name in names))}", file=sys.stderr)
