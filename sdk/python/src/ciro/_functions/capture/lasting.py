"""Divides an executor's callable as a process pool does.

What `pickle` would send by its name lasts as long as the process: functions, classes, and with them the globals and
caches. The rest is unpickled for each call: a bound object, the arguments of a partial, the cells of a closure.
"""

import io
import sys
import types
from typing import Any

from .captured import Captured
from .pickler import CACHED, Pickler


class CallablePickler(Pickler):
    """Writes the part that is new for each call. It refers to the other part by positions in `lasting`."""

    def __init__(self, file: io.BytesIO, captured: Captured) -> None:
        super().__init__(file, captured)
        self.lasting: list[object] = []
        # The namespace of each function in this part, and the globals that it uses.
        self.used_globals: list[tuple[dict[str, Any], dict[str, Any]]] = []
        self._positions: dict[int, int] = {}

    def persistent_id(self, value: Any) -> object:
        if id(value) in self._positions or _lasts(value):
            return self._position_of(value)
        return super().persistent_id(value)

    def _on_function(self, function: types.FunctionType, namespace: dict[str, Any], state: dict[str, Any]) -> None:
        super()._on_function(function, namespace, state)
        self._position_of(namespace)
        self.used_globals.append((namespace, state["__globals__"]))
        state["__globals__"] = {}

    def _position_of(self, value: object) -> int:
        if id(value) not in self._positions:
            self._positions[id(value)] = len(self.lasting)
            self.lasting.append(value)
        return self._positions[id(value)]


def _lasts(value: object) -> bool:
    if isinstance(value, types.FunctionType):
        return not has_state(value) or _has_name(value)
    # A bare object is a marker, which only its identity makes.
    return type(value) is object or isinstance(value, type | CACHED | types.ModuleType)


def has_state(function: types.FunctionType) -> bool:
    return bool(function.__closure__ or function.__defaults__ or function.__kwdefaults__ or vars(function))


def _has_name(function: types.FunctionType) -> bool:
    """Also if the name leads to a decorator around it."""
    first, *others = function.__qualname__.split(".")
    module = sys.modules.get(function.__module__)
    found: Any = getattr(module, first, None) or function.__globals__.get(first)
    for name in others:
        found = getattr(found, name, None)
    seen: set[int] = set()
    while found is not None and found is not function and id(found) not in seen:
        seen.add(id(found))
        found = getattr(found, "__func__", None) or getattr(found, "__dict__", {}).get("__wrapped__")
    return found is function
