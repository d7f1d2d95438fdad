"""Makes the calls of a job, and adds their results to the journal."""

from __future__ import annotations

import functools
import itertools
import os
from collections.abc import Coroutine, Generator
from typing import Any, NamedTuple

from . import client_paths, left_files, loading
from .encoding import Encoder, Places
from .failures import Describer
from .journal import Journal
from .missed import Missed, has_downloaded_model
from .settings import Settings, is_compared


class Task(NamedTuple):
    """The calls of one job."""

    settings: Settings
    # The arguments of each call.
    calls: list[Any]
    # The time of each file before the first call, to find the files that calls leave behind.
    files_before: dict[str, int]


@functools.cache
def missed() -> Missed:
    return Missed(loading.context().get("variables", []))


@functools.cache
def inputs() -> frozenset[str]:
    """The names in `shared` and `files` of an executor. It is first called before any call."""
    names = os.listdir(loading.files()) if loading.context().get("is_executor") else []
    return frozenset(it for it in names if it != "outputs" and not it.startswith(".ciro-"))


def run_calls(task: Task, journal: Journal, files: str, first: int) -> None:
    """`first` is above 0 if an earlier process has died in a call."""
    settings = task.settings
    secrets = [os.environ[name] for name in settings["secrets"]]
    encoder = Encoder(journal.bytes, settings["keeps_scalars"], Places(files, settings["writes"], inputs()))
    encode = encoder.pickled if settings["pickles"] else encoder.encode
    describer = Describer(files, secrets, encoder.encode)
    process = os.getpid()
    # Its notes have the names of temporary files, which differ between workers.
    watch = None if is_compared(settings) else missed()
    client_paths.redirect(files)
    for arguments in task.calls[first:]:
        try:
            result: object = {"value": encode(call(arguments, watch))}
        except BaseException as error:
            # The function may have forked, and this is its child.
            if os.getpid() != process or isinstance(error, KeyboardInterrupt):
                raise
            journal.drop_bytes()
            result = describer.describe(error)
        os.chdir(files)
        journal.add(result)
    lost = left_files.since(task.files_before, encoder.copied, settings["writes"])
    if watch:
        journal.write_notes({**lost, "has_downloaded": has_downloaded_model(), **watch.take(secrets, encoder.copied)})
    else:
        journal.write_notes({**lost, "left": [], "has_left": bool(lost["left"])})


def call(arguments: Any, watch: Missed | None) -> object:
    try:
        if watch:
            watch.arguments = ()
        loaded = loading.loaded()
        args, kwargs = loaded.arguments(arguments) if isinstance(arguments, bytes) else arguments
        function = loaded.callable()
        if type(function) is tuple:
            # A pool with an initializer.
            start, function = function
            start()
        if watch:
            watch.arguments = [args, kwargs, *args]
        return finished(function(*args, **kwargs))
    finally:
        if watch:
            watch.arguments = None


def finished(value: object) -> object:
    """Awaits a coroutine, and turns a generator into a list."""
    if isinstance(value, Coroutine):
        import asyncio

        return asyncio.run(value)
    if not isinstance(value, Generator):
        return list(value) if isinstance(value, map | itertools.starmap) else value
    items: list[object] = []
    try:
        items.extend(value)
    except Exception as error:
        if items and hasattr(error, "add_note"):
            error.add_note(f"A generator returns one list, so its {len(items)} earlier values are lost: print them.")
        raise
    return items
