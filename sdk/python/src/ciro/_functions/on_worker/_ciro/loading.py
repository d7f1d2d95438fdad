"""Loads the function and its arguments, and lets process pools take what cannot be imported here."""

from __future__ import annotations

import functools
import io
import os
import pickle
from collections.abc import Callable, Sequence
from typing import IO, Any

from .namespaces import name_of
from .settings import CONTEXT, Context

# By the name of a function of cloudpickle. Each gets that function, and its arguments.
Hooks = dict[str, Callable[..., object]]
# Their last argument but one is the class's id, and their second its name.
MAKE_CLASS = ("_make_skeleton_class", "_make_skeleton_enum")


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
        number, kind, items = written
        if number not in self._loaded:
            self._loaded[number] = kind(items) if kind else large(items)
        return self._loaded[number]

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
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
        self._classes: dict[str, type] = {}
        self._made: list[dict[str, object]] = []
        hooks: Hooks = {"_make_function": self._note_globals, **dict.fromkeys(MAKE_CLASS, self._note_class)}
        with open(f"{files()}/.ciro-function", "rb") as file:
            unpickler = Unpickler(file, hooks=hooks)
            first, helpers = unpickler.load(), unpickler.load()
        is_divided = context().get("is_executor")
        self._lasting, used_globals, self._callable = first if is_divided else ([first], [], None)
        for namespace, values in used_globals:
            namespace.update(values)
        in_order = [*(namespace for namespace, _ in used_globals), *self._made]
        # With the names that the function has brought.
        self._globals = {name_of(it): (it, frozenset(it)) for it in reversed(in_order)}
        self.sent = helpers if is_divided else [first, *helpers]
        if len(self.sent) > 1:
            name_for_pools(self.sent)

    def callable(self) -> Any:
        return Unpickler(io.BytesIO(self._callable), self._lasting).load() if self._callable else self._lasting[0]

    def arguments(self, pickled: bytes) -> Any:
        hooks: Hooks = {
            "_make_function": self._make_function,
            "_function_setstate": self._fill_function,
            "_class_setstate": self._fill_class,
            **dict.fromkeys(MAKE_CLASS, self._make_class),
        }
        return Unpickler(io.BytesIO(pickled), hooks=hooks).load()

    def _note_globals(self, make: Callable[..., object], code: object, namespace: Any, *others: object) -> object:
        self._made.append(namespace)
        return make(code, namespace, *others)

    def _note_class(self, make: Callable[..., type], *parts: Any) -> type:
        return self._classes.setdefault(parts[-2], make(*parts))

    def _make_function(self, make: Callable[..., object], code: object, namespace: Any, *others: object) -> object:
        return make(code, self._globals.get(name_of(namespace), (namespace,))[0], *others)

    def _fill_function(self, fill: Callable[..., object], function: Any, state: Any) -> None:
        namespace, names = self._globals.get(name_of(function.__globals__), (None, frozenset()))
        if namespace is function.__globals__:
            state[1]["__globals__"] = {name: it for name, it in state[1]["__globals__"].items() if name not in names}
        fill(function, state)

    def _make_class(self, make: Callable[..., type], *parts: Any) -> type:
        """The ids count from 0 in each submission, so those of a class that only arguments have get its name."""
        *first, number, last = parts
        return self._classes.get(number) or make(*first, f"{number} {parts[1]}", last)

    def _fill_class(self, fill: Callable[..., object], kind: type, state: object) -> None:
        if kind not in self._classes.values():
            fill(kind, state)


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
