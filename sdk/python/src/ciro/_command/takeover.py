"""The options that `--from` and `--retry` take over from an earlier run.

Invariants

* The command line wins over them, and they win over the files of settings. What those files gave then, they give today.
* A secret is known only by its name. A run does not start without one that the earlier run had.
"""

import argparse
import os
from pathlib import Path
from typing import Any, NamedTuple

from .._errors import CiroError
from .._runs import command_line, selection, standard_input
from .._runs.combinations import Values, fill
from .._runs.on_worker._ciro_run.plan import INPUT
from .._runs.origin import Origin, Table
from .._runs.run import Run
from .._runs.screen import duration_text, say
from .._submission import seconds_of
from . import settings

_OF_MACHINE = ("gpus", "gpu-memory", "gpu-model", "worker", "cpus", "memory", "timeout", "idle-timeout", "max-price")
_OF_WORKERS = ("trusted", "image", "type")
_OF_FILES = ("data", "needs", "include", "exclude", "without", "requirements", "no-packages", "send-packages")
_FOR_FROM = (*_OF_MACHINE, *_OF_WORKERS, *_OF_FILES, "env", "secret")
_FOR_RETRY = (*_FOR_FROM, "less-data", "resumable", "preemptible", "priority", "save-every", "ssh", "no-ssh")
_SIZES = ("gpu-memory", "memory")
_DURATIONS = ("timeout", "idle-timeout", "save-every")


class Taken(NamedTuple):
    # Of the run or the sweep.
    name: str
    table: Table
    # The names of all its secrets, also of those from files of settings.
    secrets: list[str]
    per_gpu: int


def table_of(given: argparse.Namespace) -> Table:
    """The options that shape a run, as a file of settings would have them."""
    values = {key: getattr(given, given.options[key].dest) for key in _FOR_RETRY if key in given.options}
    return {key: _written(key, value) for key, value in values.items() if value not in (None, [])}


def _written(key: str, value: Any) -> Any:
    if key == "env":
        return [f"{name}={text}" for name, text in dict(value).items()]
    if key == "secret":
        return list(dict(value))
    if key in _SIZES:
        return f"{value}m" if value % 1024 else f"{value // 1024}g"
    if key in _DURATIONS:
        return duration_text(value) if seconds_of(duration_text(value)) == value else f"{value}s"
    return list(map(str, value)) if isinstance(value, list) else value


def is_here(run: Run, origin: Origin) -> bool:
    """Whether the run was started in this directory of this project, so that its paths mean the same."""
    root = selection.root_here()
    return run.project == root.name and Path.cwd() == root / origin["directory"]


def check_input(name: str, run: Run) -> None:
    """Many programs succeed with an empty input."""
    if any(it["name"] == INPUT and it["size"] for it in run.job["shared"]) and standard_input.kind() != "sent":
        raise CiroError("usage", f"{name} had a file on its standard input", "Add <FILE. An empty file gives it none.")


def for_retry(sweep: str, origin: Origin) -> Taken:
    return Taken(sweep, origin["typed"], origin["options"].get("secret", []), origin["per_gpu"])


def for_from(name: str, origin: Origin, command: list[str], values: Values, is_sweep: bool) -> Taken | None:
    """None for another command. `values` are those of a single run that was part of a sweep."""
    if command != [fill(word, values) for word in origin["command"]]:
        return None
    table = {key: value for key, value in origin["typed"].items() if key in _FOR_FROM}
    table["env"] = [fill(text, values) for text in table.get("env", [])]
    return Taken(name, table, origin["options"].get("secret", []), origin["per_gpu"] if is_sweep else 1)


def apply(given: argparse.Namespace, taken: Taken) -> None:
    if missing := [name for name in taken.secrets if name not in os.environ and name not in given.without]:
        detail = f"{taken.name} had the secret {missing[0]}, and that variable is not set"
        raise CiroError("usage", detail, f"Export it, or add --without {missing[0]}.")
    lines = settings.take_over(given, taken.table, taken.name)
    shown = [line._replace(written=command_line.masked(line.written)) if line.key == "env" else line for line in lines]
    options = [line.option() for line in shown]
    options += [f"--per-gpu {taken.per_gpu}"] * (taken.per_gpu > 1 and not given.per_gpu)
    if options:
        say(f"taken over from {taken.name}: {' '.join(options)}")
