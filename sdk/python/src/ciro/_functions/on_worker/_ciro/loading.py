"""Loads the function and its arguments, and lets process pools take what cannot be imported here."""

from __future__ import annotations

import functools
import io
import os
import pickle
from collections.abc import Callable
from typing import IO, Any

FUNCTION = os.path.join(__file__.rpartition("/.ciro-packages/")[0], ".ciro-function")


class Unpickler(pickle.Unpickler):
    """Reads the sets that `pickling.Pickler` has sorted."""

    def __init__(self, file: IO[bytes]) -> None:
        super().__init__(file)
        self._sets: dict[int, object] = {}

    def persistent_load(self, written: Any) -> object:
        number, kind, items = written
        return self._sets.setdefault(number, kind(items))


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
    with open(FUNCTION, "rb") as file:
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
