"""Runs a group of calls.

The result is two files in OUTPUTS. `.ciro-results` is a JSON list with `{"value": …}` or `{"error": …}` for each call.
An object with the key "$" stands for a value that JSON does not have. The bytes of such values are in `.ciro-bytes`,
in their order. `.ciro-files` has the directories of `writes=`, and the notes for the client's warnings. A result that
is compared has no notes, and no time or path of this machine, so equal calls give equal bytes.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import pickle
import site
import sys
from collections.abc import Callable, Coroutine, Generator
from typing import Any

from . import client_paths, failure_log, left_files, loading
from .encoding import Encoder
from .failures import Describer
from .journal import BYTES, FILES, RESULTS, Journal
from .missed import Missed, has_downloaded_model
from .settings import Settings
from .supervisor import Forked, Running, supervise
from .writes import Writes

# A worker stores a last checkpoint of outputs that have this file.
ASKS_TO_SAVE = ".ciro-save"


def main(files: str, outputs: str) -> None:
    os.chdir(files)
    is_kept = bool(os.environ.pop("CIRO_KEEP_WARM", None))
    # The client cannot know whether the worker keeps the process, so the log must have the same form.
    if is_kept or loading.context().get("has_one_log"):
        serve_jobs(files, outputs, is_kept)
        # The calls ran in a child, so this process has nothing to clean up. Python's own exit takes milliseconds.
        os._exit(0)
    settings, calls = pickle.load(sys.stdin.buffer)
    prepare(files, outputs, settings)
    journal, writes = Journal(files), Writes(settings["writes"])
    run = functools.partial(run_calls, calls, settings, journal, files, left_files.versions())
    # Files are complete only when the process that wrote them has ended.
    is_in_child = len(calls) > 1 or settings["writes"] or wrong_python(settings)
    if not is_in_child:
        run(0)
    else:
        run_in_child(functools.partial(Forked, run), len(calls), settings, journal)
    results = journal.results()
    failure_log.write(results)
    journal.deliver(outputs, results, written_files(settings, journal, writes))
    if settings["saves"] and results[0].startswith(b'{"error"'):
        open(f"{outputs}/{ASKS_TO_SAVE}", "w").close()
    if is_in_child:
        sys.stdout.flush()
        os._exit(0)


def run_in_child(start: Callable[[int], Running], count: int, settings: Settings, journal: Journal) -> None:
    if mismatch := wrong_python(settings):
        for _ in range(count):
            journal.add_failure("python_version", mismatch)
    else:
        supervise(start, count, journal, settings["seconds"])


def serve_jobs(files: str, outputs: str, is_kept: bool) -> None:
    """The jobs have the same settings, except for their time: the client adds their digest to the function's file."""
    from . import kept

    worker, journal, variables = kept.Worker(), Journal(files), dict[str, str]()

    def serve(order: Any) -> None:
        (own_variables, settings, calls, before), first = order
        for name in variables.keys() - own_variables.keys():
            os.environ.pop(name, None)
        variables.update(own_variables)
        os.environ.update(own_variables)
        journal.results()
        run_calls(calls, settings, journal, files, before, first)

    children = kept.Children(serve, worker)
    os.environ.update({**kept.SHORT_SPINS, **os.environ})
    for number, job in enumerate(worker.jobs(is_kept)):
        settings, calls = pickle.loads(job.payload)
        if number == 0:
            prepare(files, outputs, settings)
            writes = Writes(settings["writes"])
        journal.clear()
        order = job.variables, settings, calls, left_files.versions()
        run_in_child(functools.partial(children.begin, order), len(calls), settings, journal)
        results = journal.results()
        failure_log.write(results)
        if not is_kept or settings["writes"] or os.listdir(outputs):
            children.end()
            journal.deliver(outputs, journal.results(), written_files(settings, journal, writes))
            return
        worker.answer(job, {BYTES: journal.bytes, **journal.texts(results, written_files(settings, journal, writes))})
    children.end()


def written_files(settings: Settings, journal: Journal, writes: Writes) -> object:
    """None if there are none."""
    encoder = Encoder(journal.bytes, False)
    copies = [encoder.directory(name, writes.is_untouched) for name in settings["writes"]]
    notes = {**journal.notes(), **writes.notes()}
    return {"copies": copies, **notes} if copies or notes else None


def wrong_python(settings: Settings) -> str | None:
    """Another worker has the same Python in this image, but may have another CPU."""
    version = f"Python {sys.version_info.major}.{sys.version_info.minor} "
    here = f"{version}on {os.uname().machine}"
    if here.startswith(settings["needs"]):
        return None
    problem = f"the function needs {settings['needs'].strip()}, and this is {here}: see image= and platform="
    if settings["needs"].startswith(version) or not settings["has_image"]:
        sys.exit(problem)
    return problem


def prepare(files: str, outputs: str, settings: Settings) -> None:
    """Gives a command the surroundings that a container has."""
    import json

    os.environ.update({**settings["env"], **json.loads(os.environ.pop("FUNCTION_SECRETS", "{}"))})
    del sys.argv[1:]
    if not os.path.exists("outputs"):
        os.symlink(outputs, "outputs")
    for name in settings["writes"]:
        os.makedirs(name, exist_ok=True)
    # The checkpoint of a call that has raised an exception has them.
    for name in (RESULTS, BYTES, FILES, ASKS_TO_SAVE):
        with contextlib.suppress(FileNotFoundError):
            os.remove(f"{outputs}/{name}")
    sys.path[:1] = paths = [f"{files}/.ciro-modules", f"{files}/.ciro-packages"]
    site.addsitedir(paths[1])
    sys.path.append(files)
    # For the processes that the function starts. Compiled modules would change the shared files.
    extend_variable("PYTHONPATH", paths)
    if os.path.isdir(f"{paths[1]}/bin"):
        extend_variable("PATH", [f"{paths[1]}/bin", os.path.dirname(sys.executable)])
    os.environ["PYTHONDONTWRITEBYTECODE"], sys.dont_write_bytecode = "1", True
    if levels := loading.context().get("log_levels"):
        set_log_levels(levels)


def extend_variable(name: str, first: list[str]) -> None:
    os.environ[name] = os.pathsep.join(filter(None, [*first, os.environ.get(name)]))


def set_log_levels(levels: dict[str, int]) -> None:
    """It adds no handler, so that the function's own `basicConfig` still works."""
    import logging

    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)
    if logging.lastResort:
        logging.lastResort.setLevel(logging.NOTSET)


@functools.cache
def missed() -> Missed:
    return Missed(loading.context().get("variables", []))


def run_calls(calls: list[Any], settings: Settings, journal: Journal, files: str, before: Any, first: int) -> None:
    encoder, secrets = Encoder(journal.bytes, settings["keeps_scalars"]), [os.environ[it] for it in settings["secrets"]]
    describer = Describer(files, secrets, encoder.encode)
    encode, process = encoder.pickled if settings["pickles"] else encoder.encode, os.getpid()
    # Results that are compared must not have the names of temporary files.
    watch = None if settings["seconds"] is None else missed()
    client_paths.redirect(files)
    for arguments in calls[first:]:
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
    if watch:
        lost = left_files.since(before, encoder.copied, settings["writes"])
        lost["left"] += client_paths.take_written_outside(files)[: left_files.NAMED_MAX]
        journal.write_notes({**lost, "has_downloaded": has_downloaded_model(), **watch.take(secrets)})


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
