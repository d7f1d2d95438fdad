"""Runs a group of calls.

The result is two files in OUTPUTS. `.ciro-results` is a JSON list with `{"value": …}` or `{"error": …}` for each call.
An object with the key "$" stands for a value that JSON does not have. The bytes of such values are in `.ciro-bytes`,
in their order. `.ciro-files` has the directories of `writes=`, and the notes for the client's `notes.py`. A result that
is compared has only few notes, and no time or path of this machine, so equal calls give equal bytes.
"""

from __future__ import annotations

import functools
import os
import pickle
import sys
from collections.abc import Callable
from typing import Any

from . import failure_log, left_files, loading
from .calling import Task, run_calls
from .encoding import Encoder
from .journal import BYTES, Journal
from .settings import Settings
from .supervisor import Forked, Running, supervise
from .surroundings import ASKS_TO_SAVE, prepare
from .writes import Writes


def main(files: str, outputs: str) -> None:
    os.chdir(files)
    is_kept = bool(os.environ.pop("CIRO_KEEP_WARM", None))
    # The client cannot know whether the worker keeps the process, so the log must have the same form.
    if is_kept or loading.context().get("has_one_log"):
        serve_jobs(files, outputs, is_kept)
        # The calls ran in a child, so this process has nothing to clean up. Python's own exit takes milliseconds.
        os._exit(0)
    run_one_job(files, outputs)


def run_one_job(files: str, outputs: str) -> None:
    settings, calls = pickle.load(sys.stdin.buffer)
    prepare(files, outputs, settings)
    journal, writes = Journal(files), Writes(settings["writes"])
    run = functools.partial(run_calls, Task(settings, calls, left_files.versions()), journal, files)
    # A call that ends its process must not end the others. Written files are complete only when that process has ended.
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

    worker, journal = kept.Worker(), Journal(files)
    earlier_variables: set[str] = set()

    def serve(order: Any) -> None:
        """Runs in the kept child."""
        (variables, task), first = order
        for name in earlier_variables - variables.keys():
            os.environ.pop(name, None)
        earlier_variables.update(variables)
        os.environ.update(variables)
        # Continues after what the parent has left in the journal.
        journal.results()
        run_calls(task, journal, files, first)

    children = kept.Children(serve, worker)
    os.environ.update({**kept.SHORT_SPINS, **os.environ})
    for number, job in enumerate(worker.jobs(is_kept)):
        settings, calls = pickle.loads(job.payload)
        if number == 0:
            prepare(files, outputs, settings)
            writes = Writes(settings["writes"])
        journal.clear()
        order = job.variables, Task(settings, calls, left_files.versions())
        run_in_child(functools.partial(children.begin, order), len(calls), settings, journal)
        results = journal.results()
        failure_log.write(results)
        has_files = settings["writes"] or os.listdir(outputs)
        if has_files or not is_kept:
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
    """The error of all calls, if every worker would have it. If another one may fit, it exits for a retry."""
    version = f"Python {sys.version_info.major}.{sys.version_info.minor} "
    here = f"{version}on {os.uname().machine}"
    if here.startswith(settings["needs"]):
        return None
    problem = f"the function needs {settings['needs'].strip()}, and this is {here}: see image= and platform="
    is_only_cpu_wrong = settings["needs"].startswith(version)
    if is_only_cpu_wrong or not settings["has_image"]:
        sys.exit(problem)
    return problem
