"""Loads the function and its arguments, and lets process pools take what cannot be imported here."""

from __future__ import annotations

import functools
import io
import os
import pickle
import sys
from collections.abc import Sequence
from typing import IO, Any

from .definitions import Definitions, Hooks
from .settings import CONTEXT, Context


@functools.cache
def files() -> str:
    """The directory of the job's files. It is found before the first call, which may change the working directory."""
    return os.path.abspath(__file__.rpartition("/.ciro-packages/")[0])


class Unpickler(pickle.Unpickler):
    """Reads what `Pickler` has left out: sorted sets, large values, and the lasting parts of a callable."""

    def __init__(self, file: IO[bytes], lasting: Sequence[object] = (), hooks: Hooks | None = None) -> None:
        super().__init__(file)
        self._loaded: dict[int, object] = {}
        self._lasting, self._hooks = lasting, hooks or {}

    def persistent_load(self, written: Any) -> object:
        if isinstance(written, int):
            return self._lasting[written]
        if isinstance(written, list):
            return self._hooks["marker"](*written)
        number, kind, items = written
        if number not in self._loaded:
            self._loaded[number] = kind(items) if kind else large(items)
        return self._loaded[number]

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if (module, name) == ("dataclasses", "_MISSING_TYPE"):
            # A copy of the marker would give each field a default.
            return type(name, (), {"__new__": lambda _: sys.modules[module].MISSING})
        is_hooked = module.startswith("cloudpickle") and name in self._hooks
        return functools.partial(self._hooks[name], found) if is_hooked else found


def large(sha256: str) -> object:
    """The client's `large.py` describes the file. Each call gets a copy of its own."""
    with open(f"{files()}/.ciro-{sha256}", "rb") as file:
        content = memoryview(bytearray(os.fstat(file.fileno()).st_size))
        file.readinto(content)
    start = len(content) - 8 - int.from_bytes(content[-8:], "little")
    return pickle.loads(content[start:-8], buffers=[content[:start]])


class Loaded:
    """The function, with its globals and classes. They last as long as the process, and arguments share them."""

    def __init__(self) -> None:
        self._definitions = Definitions(context().get("imported", []))
        with open(f"{files()}/.ciro-function", "rb") as file:
            unpickler = Unpickler(file, hooks=self._definitions.for_function())
            first, helpers = unpickler.load(), unpickler.load()
        is_divided = context().get("is_executor")
        self._lasting: list[Any]
        self._callable: bytes | None
        self._lasting, used_globals, self._callable = first if is_divided else ([first], [], None)
        self._definitions.complete(used_globals, context().get("aliases", []))
        self.sent = helpers if is_divided else [first, *helpers]
        if len(self.sent) > 1:
            name_for_pools(self.sent)

    def callable(self) -> Any:
        return Unpickler(io.BytesIO(self._callable), self._lasting).load() if self._callable else self._lasting[0]

    def arguments(self, pickled: bytes) -> Any:
        return Unpickler(io.BytesIO(pickled), hooks=self._definitions.for_arguments()).load()


@functools.cache
def loaded() -> Loaded:
    return Loaded()


@functools.cache
def context() -> Context:
    import json

    if not os.path.exists(path := f"{files()}/{CONTEXT}"):
        return {}
    with open(path) as file:
        found: Context = json.load(file)
    return found


def sent(number: int) -> Any:
    return loaded().sent[number]


def name_for_pools(objects: list[Any]) -> None:
    """A pool's process gets each of them by its number, so that they share their global variables there too."""
    from multiprocessing.reduction import ForkingPickler

    numbers = {id(value): number for number, value in enumerate(objects)}

    def reduce(_: object, value: object) -> object:
        return (sent, (numbers[id(value)],)) if id(value) in numbers else NotImplemented

    ForkingPickler.reducer_override = reduce  # type: ignore[assignment]
