"""What the client tells the runner. The client uses these types too."""

from __future__ import annotations

from typing import TypedDict

# A shared file with the `Context` as JSON. It is missing if that is empty.
CONTEXT = ".ciro-context"


class Settings(TypedDict):
    """Part of each job's input, and so of a map's identity. Its keys and their order must stay as they are."""

    # The version of Python, and the CPU if packages were installed for one.
    needs: str
    env: dict[str, str]
    # The names of the variables.
    secrets: list[str]
    pickles: bool
    writes: list[str]
    keeps_scalars: bool
    has_image: bool
    saves: bool
    # The time for all calls of a job. See `is_compared` for None.
    seconds: float | None


def is_compared(settings: Settings) -> bool:
    """Whether results must not depend on the machine. They have no time limit then, which is how releases say so."""
    return settings["seconds"] is None


class Context(TypedDict, total=False):
    """Belongs to the runner, as its code does: a map that is continued keeps that of its first submission."""

    # The function is an executor's callable, which `capture/lasting.py` describes.
    is_executor: bool
    # Jobs with different ones share no process.
    executor_id: str
    # The modules whose classes are pickled by value, and that other modules import too.
    imported: list[str]
    # A module and a global of the function, and then the own module and the name under which that has the same object.
    aliases: list[list[str]]
    # Jobs with different ones share no process either.
    argument_classes: str
    # The function has `keep_warm`, so its prints have the form that `prints.py` describes.
    has_one_log: bool
    # The names in `shared`, `files` and `writes` by their paths at the client. Only calls with fsspec get them.
    names_by_path: dict[str, str]
    # By the names of the loggers.
    log_levels: dict[str, int]
    # The client's variables that its script names.
    variables: list[str]
