"""Gives each command of a new job the files of its own earlier command, where one of the two runs has several.

Invariant: afterwards no directory has the files of another command.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator

from .layout import is_second_name
from .plan import DATA, PARTS, Plan, part_directory


def hand_out(plan: Plan, files: str, outputs: str) -> None:
    """For `outputs` as the archive of the earlier run has left it."""
    targets = [part_directory(number) for number in range(len(plan["parts"]))] or [""]
    aside = os.path.join(outputs, ".ciro-earlier")
    for name in list(_saved_files(files, outputs)):
        _move(os.path.join(outputs, name), os.path.join(aside, name))
    shutil.rmtree(os.path.join(outputs, PARTS), ignore_errors=True)
    for number, source in enumerate(plan["sources"]):
        is_needed_again = source in plan["sources"][number + 1 :]
        for name in list(_files_below(os.path.join(aside, source))):
            path, target = os.path.join(aside, source, name), os.path.join(outputs, targets[number], name)
            _move(path, target, keeps_source=is_needed_again)
    shutil.rmtree(aside, ignore_errors=True)


def _saved_files(files: str, outputs: str) -> Iterator[str]:
    """In a sandbox, the data lies under them."""
    trees = [os.path.join(files, name) for name in os.listdir(files) if name.startswith(DATA)]
    for name in _files_below(outputs):
        path = os.path.join(outputs, name)
        if not any(_is_unchanged(path, os.path.join(tree, name)) for tree in trees):
            yield name


def _is_unchanged(path: str, of_data: str) -> bool:
    with contextlib.suppress(OSError):
        found, sent = os.lstat(path), os.stat(of_data)
        return (found.st_mtime_ns, found.st_mode) == (sent.st_mtime_ns, sent.st_mode)
    return False


def _files_below(root: str) -> Iterator[str]:
    for directory, below, names in os.walk(root):
        if directory == root:
            below[:] = [name for name in below if not is_second_name(os.path.join(root, name), root)]
        yield from (os.path.relpath(os.path.join(directory, name), root) for name in names)


def _move(path: str, target: str, keeps_source: bool = False) -> None:
    os.makedirs(os.path.dirname(target), exist_ok=True)
    if keeps_source:
        shutil.copy2(path, target)
    else:
        shutil.move(path, target)
