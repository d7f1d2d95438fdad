"""Names what the command has made that does not come back.

It removes the entries that no archive can have, such as sockets. So whatever the worker still leaves out is a loss.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

from .names import some
from .plan import HOME, PROJECT, is_private

# What libraries leave in TMPDIR is no result.
_LIBRARIES = ("torchinductor_", "torchelastic_", "pymp-", "wandb", "matplotlib-", "__pycache__", "pytest-of-")


def notes_on(files: str, outputs: str, temporary: str, own_names: set[str]) -> list[str]:
    """`own_names` were beside `outputs` before the command."""
    private, links, moved = _tidy(files, outputs)
    above = [name for name in os.listdir(os.path.dirname(outputs)) if name not in own_names and name[0] != "."]
    found = {
        "these have private names, and were not saved": private,
        "these links lead out of the run's directory, and were not saved": links,
        "these are links to data files, and were not saved; `cp -L` copies the bytes": moved,
        "these were more than one directory above the project, and were not saved": above,
        "these were left in TMPDIR, and were not saved": _temporary_files(temporary),
    }
    return [f"{what}: {some(sorted(names))}" for what, names in found.items() if names]


def _tidy(files: str, outputs: str) -> tuple[list[str], list[str], list[str]]:
    """Returns the private names, the links that it has removed, and the links to data that the command has made."""
    private, links, moved = [], [], []
    shared, inside = f"{files}/.ciro-", os.path.realpath(outputs) + "/"
    for entry in entries_below(outputs):
        if is_private(entry.name):
            private.append(_shown(entry.path, outputs))
        elif entry.is_symlink():
            target = os.readlink(entry.path)
            if target.startswith(shared):
                if not target.endswith(entry.path[len(outputs) :]):
                    moved.append(_shown(entry.path, outputs))
            elif not (os.path.exists(entry.path) and os.path.realpath(entry.path).startswith(inside)):
                links.append(_shown(entry.path, outputs))
                _remove(entry.path)
        elif not entry.is_file() and not entry.is_dir():
            _remove(entry.path)
    return private, links, moved


def _temporary_files(temporary: str) -> list[str]:
    files = (entry for entry in entries_below(temporary) if entry.is_file(follow_symlinks=False))
    names = [os.path.relpath(entry.path, temporary) for entry in files if entry.stat().st_size]
    return [name for name in names if not name.startswith(_LIBRARIES)]


def entries_below(root: str) -> Iterator[os.DirEntry[str]]:
    """Enters no link, and no directory with a private name."""
    directories = [root]
    while directories:
        with contextlib.suppress(OSError):
            for entry in os.scandir(directories.pop()):
                yield entry
                if entry.is_dir(follow_symlinks=False) and not is_private(entry.name):
                    directories.append(entry.path)


def _shown(path: str, outputs: str) -> str:
    top, _, rest = os.path.relpath(path, outputs).partition("/")
    return {PROJECT: rest, HOME: f"~/{rest}"}.get(top, os.path.normpath(f"../{top}/{rest}"))


def _remove(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)
