"""Runs a group of calls.

The result is two files in OUTPUTS. `.ciro-results` is a JSON list with `{"value": …}` or `{"error": …}` for each call.
An object with the key "$" stands for a value that JSON does not have. The bytes of such values are in `.ciro-bytes`,
in their order. Neither file has a time or a path of this machine, so equal calls give equal bytes.
"""

from __future__ import annotations

import contextlib
import functools
import os
import pickle
import site
import sys
from collections.abc import Callable, Coroutine, Generator
from typing import Any

from . import loading
from .encoding import Encoder
from .journal import BYTES, RESULTS, Journal
from .supervisor import supervise

# A worker stores a last checkpoint of outputs that have this file.
ASKS_TO_SAVE = ".ciro-save"


def main(files: str, outputs: str) -> None:
    settings, calls = pickle.load(sys.stdin.buffer)
    prepare(files, outputs, settings)
    journal = Journal(files)
    run = functools.partial(run_calls, calls, settings, journal, files)
    if mismatch := wrong_python(settings):
        for _ in calls:
            journal.add_failure("python_version", mismatch)
    elif len(calls) == 1:
        run(0)
    else:
        supervise(run, len(calls), journal, settings["seconds"])
    results = journal.results()
    journal.deliver(outputs, results)
    if settings["saves"] and results[0].startswith(b'{"error"'):
        open(f"{outputs}/{ASKS_TO_SAVE}", "w").close()
    if len(calls) > 1:
        # The calls ran in a child, so this process has nothing to clean up. Python's own exit takes milliseconds.
        sys.stdout.flush()
        os._exit(0)


def wrong_python(settings: Any) -> str | None:
    """Another worker has the same Python in this image, but may have another CPU."""
    version = f"Python {sys.version_info.major}.{sys.version_info.minor} "
    here = f"{version}on {os.uname().machine}"
    if here.startswith(settings["needs"]):
        return None
    problem = f"the function needs {settings['needs'].strip()}, and this is {here}: see image= and platform="
    if settings["needs"].startswith(version) or not settings["has_image"]:
        sys.exit(problem)
    return problem


def prepare(files: str, outputs: str, settings: Any) -> None:
    """Gives a command the surroundings that a container has."""
    import json

    os.environ.update({**settings["env"], **json.loads(os.environ.pop("FUNCTION_SECRETS", "{}"))})
    os.chdir(files)
    if not os.path.exists("outputs"):
        os.symlink(outputs, "outputs")
    # The checkpoint of a call that has raised an exception has them.
    for name in (RESULTS, BYTES, ASKS_TO_SAVE):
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


def extend_variable(name: str, first: list[str]) -> None:
    os.environ[name] = os.pathsep.join(filter(None, [*first, os.environ.get(name)]))


def run_calls(calls: list[Any], settings: Any, journal: Journal, files: str, first: int) -> None:
    secrets, encoder = [os.environ[name] for name in settings["secrets"]], Encoder(journal.bytes)
    encode, process = encoder.pickled if settings["pickles"] else encoder.encode, os.getpid()
    for arguments in calls[first:]:
        try:
            result: object = {"value": encode(call(loading.function(), arguments))}
        except (Exception, SystemExit) as error:
            # The function may have forked, and this is its child.
            if os.getpid() != process:
                raise
            journal.drop_bytes()
            result = describe(error, files, secrets)
        journal.add(result)


def call(function: Callable[..., object], arguments: Any) -> object:
    args, kwargs = loading.loads(arguments) if isinstance(arguments, bytes) else arguments
    value = function(*args, **kwargs)
    if isinstance(value, Coroutine):
        import asyncio

        return asyncio.run(value)
    return list(value) if isinstance(value, Generator) else value


def describe(error: BaseException, files: str, secrets: list[str]) -> object:
    import traceback

    frames = error.__traceback__
    while frames and frames.tb_frame.f_globals.get("__package__") == __package__:
        frames = frames.tb_next
    texts = ["".join(traceback.format_exception_only(error)), "".join(traceback.format_exception(None, error, frames))]
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        texts = [text.replace(secret, "[secret]") for text in texts]
    summary, whole = (text.replace(files + "/", "")[-65536:].strip() for text in texts)
    return {"error": [[kind.__name__ for kind in type(error).__mro__], summary, whole]}
