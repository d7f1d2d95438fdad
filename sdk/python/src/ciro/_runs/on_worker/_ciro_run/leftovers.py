"""Names what the command has made that does not come back.

It removes the entries that no archive can have, such as sockets. So whatever the worker still leaves out is a loss.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator

from .layout import is_second_name
from .names import some
from .plan import DATA, HOME, PROJECT, is_private


def notes_on(files: str, outputs: str, own_links: Iterable[str], has_own_view: bool, venv: str | None) -> list[str]:
    """The runner has made `own_links` below `outputs`, and `venv`."""
    ours = {os.path.join(outputs, name) for name in (f"{HOME}/.cache", f"{PROJECT}/.git", *own_links)}
    private, links, moved, environments = _tidy(files, outputs, ours, has_own_view)
    made = [
        _shown(it, outputs) for it in environments if not (venv and os.path.exists(venv) and os.path.samefile(it, venv))
    ]
    found = {
        "these have private names, and were not saved": private,
        "these links lead out of the run's directory, and were not saved": links,
        "these are links to data files, and were not saved; `cp -L` copies the bytes": moved,
        "these are environments, and were not saved": made,
    }
    return [f"{what}: {some(sorted(names))}" for what, names in found.items() if names]


def note_on_above(scratch: str, own_names: set[str]) -> list[str]:
    """`own_names` were beside `outputs` before the command."""
    names = sorted(name for name in os.listdir(scratch) if name not in own_names and name[0] != ".")
    return [f"these were more than one directory above the project, and were not saved: {some(names)}"] * bool(names)


def _tidy(files: str, outputs: str, ours: set[str], has_own_view: bool) -> tuple[list[str], ...]:
    """Returns the private names, the links that lead elsewhere, the links to data, and the environments."""
    private, links, moved, environments = [], [], [], []
    shared, inside = f"{files}/.ciro-", os.path.realpath(outputs) + "/"
    for entry in (entry for entry in entries_below(outputs) if entry.path not in ours):
        if is_private(entry.name):
            private.append(_shown(entry.path, outputs))
        elif _is_environment(entry, outputs):
            environments.append(entry.path)
        elif entry.is_symlink():
            target = os.readlink(entry.path)
            if target.startswith(shared):
                if not target.endswith(entry.path[len(outputs) :]):
                    moved.append(_shown(entry.path, outputs))
            elif not (os.path.exists(entry.path) and os.path.realpath(entry.path).startswith(inside)):
                links.append(_shown(entry.path, outputs))
                # With its own view, the worker lists such a link for a later run.
                if not has_own_view:
                    _remove(entry.path)
            elif _is_data_below_overlay(entry.path, files, outputs):
                moved.append(_shown(entry.path, outputs))
        elif not entry.is_file() and not entry.is_dir():
            _remove(entry.path)
    return private, links, moved, environments


def _is_environment(entry: os.DirEntry[str], outputs: str) -> bool:
    """As in `src/blobs/outputs/omitted.rs`."""
    if not entry.is_dir(follow_symlinks=False) or is_second_name(entry.path, outputs):
        return False
    is_top = entry.path in (os.path.join(outputs, PROJECT), os.path.join(outputs, HOME))
    return not is_top and any(os.path.lexists(f"{entry.path}/{mark}") for mark in ("pyvenv.cfg", "conda-meta"))


def _is_data_below_overlay(link: str, files: str, outputs: str) -> bool:
    top, _, rest = os.path.relpath(os.path.realpath(link), outputs).partition("/")
    name = os.path.join(PROJECT if is_second_name(os.path.join(outputs, top), outputs) else top, rest)
    sent = (os.path.join(files, tree, name) for tree in os.listdir(files) if tree.startswith(DATA))
    return any(os.path.exists(it) and (os.path.isdir(it) or _time(it) == _time(link)) for it in sent)


def _time(path: str) -> int:
    return os.stat(path).st_mtime_ns


def note_on_temporary(temporary: str, shown_as: str) -> list[str]:
    """For a directory that the worker does not save."""
    files = (entry for entry in entries_below(temporary) if entry.is_file(follow_symlinks=False))
    names = [os.path.relpath(entry.path, temporary) for entry in files if entry.stat().st_size]
    return [f"these were left in {shown_as}, and were not saved: {some(sorted(names))}"] if names else []


def entries_below(root: str) -> Iterator[os.DirEntry[str]]:
    """Enters no link, environment or directory with a private name, and the project only under its usual name."""
    directories = [root]
    while directories:
        with contextlib.suppress(OSError):
            for entry in os.scandir(directory := directories.pop()):
                yield entry
                is_entered = entry.is_dir(follow_symlinks=False) and not is_private(entry.name)
                is_entered = is_entered and entry.name != ".pixi" and not _is_environment(entry, root)
                if is_entered and not (directory == root and is_second_name(entry.path, root)):
                    directories.append(entry.path)


def _shown(path: str, outputs: str) -> str:
    top, _, rest = os.path.relpath(path, outputs).partition("/")
    return {PROJECT: rest, HOME: f"~/{rest}"}.get(top, os.path.normpath(f"../{top}/{rest}"))


def _remove(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)
