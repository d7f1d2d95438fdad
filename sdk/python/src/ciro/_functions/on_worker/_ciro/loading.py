"""Loads the function and its arguments, and lets process pools take what cannot be imported here."""

from __future__ import annotations

import functools
import io
import os
import pickle
from collections.abc import Callable
from typing import IO, Any


@functools.cache
def files() -> str:
    """The directory of the job's files. It is found before the first call, which may change the working directory."""
    return os.path.abspath(__file__.rpartition("/.ciro-packages/")[0])


class Unpickler(pickle.Unpickler):
    """Reads the sets that `pickling.Pickler` has sorted, and the large values that it has put into files."""

    def __init__(self, file: IO[bytes]) -> None:
        super().__init__(file)
        self._loaded: dict[int, object] = {}

    def persistent_load(self, written: Any) -> object:
        number, kind, items = written
        if number not in self._loaded:
            self._loaded[number] = kind(items) if kind else large(items)
        return self._loaded[number]


def large(sha256: str) -> object:
    """The client's `large.py` describes the file. Each call gets a copy of its own."""
    with open(f"{files()}/.ciro-{sha256}", "rb") as file:
        content = memoryview(bytearray(os.fstat(file.fileno()).st_size))
        file.readinto(content)
    start = len(content) - 8 - int.from_bytes(content[-8:], "little")
    return pickle.loads(content[start:-8], buffers=[content[:start]])


def loads(pickled: bytes) -> Any:
    return Unpickler(io.BytesIO(pickled)).load()


@functools.cache
def function() -> Callable[..., object]:
    loaded: Callable[..., object] = sent(0)
    return loaded


def sent(number: int) -> Any:
    return everything()[number]


@functools.cache
def everything() -> list[Any]:
    """The function, and then the functions and classes of the script that it uses."""
    with open(f"{files()}/.ciro-function", "rb") as file:
        unpickler = Unpickler(file)
        objects = [unpickler.load(), *unpickler.load()]
    if len(objects) > 1:
        name_for_pools(objects)
    return objects


def name_for_pools(objects: list[Any]) -> None:
    """A pool's process gets each of them by its number, so that they share their global variables there too."""
    from multiprocessing.reduction import ForkingPickler

    numbers = {id(value): number for number, value in enumerate(objects)}

    def reduce(_: object, value: object) -> object:
        return (sent, (numbers[id(value)],)) if id(value) in numbers else NotImplemented

    ForkingPickler.reducer_override = reduce  # type: ignore[assignment]
