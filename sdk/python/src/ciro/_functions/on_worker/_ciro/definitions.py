"""Keeps one copy of each class, function and set of globals of the script, although every pickle brings its own.

It hooks into the functions with which cloudpickle rebuilds them, so the pickles need not change.
"""

from __future__ import annotations

import importlib
import sys
import types
import weakref
from collections.abc import Callable
from typing import Any

from . import aliases
from .namespaces import name_of

# By the name of a function of cloudpickle. Each gets that function, and its arguments.
Hooks = dict[str, Callable[..., object]]
Namespace = dict[str, Any]
# Their second argument is the class's name, and their last but one its id.
MAKE_CLASS = ("_make_skeleton_class", "_make_skeleton_enum")


class Definitions:
    def __init__(self, imported: list[str]) -> None:
        self._imported = imported
        # Those of the function, by their ids, and all whose attributes are final.
        self._classes: dict[str, type] = {}
        self._final: list[type] = []
        # The attributes that a class has got last. A notebook may define it again without some.
        self._filled = weakref.WeakKeyDictionary[type, set[str]]()
        self._made: list[Namespace] = []
        # The function's globals, with the names that it has brought.
        self._globals: dict[object, tuple[Namespace, frozenset[str]]] = {}

    def for_function(self) -> Hooks:
        fill: Hooks = {"_make_function": self._note_globals, "_class_setstate": self._fill_class}
        return {**fill, **dict.fromkeys(MAKE_CLASS, self._note_class)}

    def complete(self, used_globals: list[tuple[Namespace, Namespace]], joined: list[list[str]]) -> None:
        """Call it when the function is loaded, with the globals of the part that is loaded for each call."""
        for namespace, values in used_globals:
            namespace.update(values)
        in_order = [*(namespace for namespace, _ in used_globals), *self._made]
        self._globals = {name_of(it): (it, frozenset(it)) for it in reversed(in_order)}
        self._final += self._classes.values()
        for namespace, _ in self._globals.values():
            for _, name, module, attribute in (it for it in joined if it[0] == namespace.get("__name__")):
                aliases.join(namespace, name, module, attribute)
            if namespace.get("__name__") == "__main__":
                # `pickle` and `typing` look there.
                vars(sys.modules["__main__"]).update({name: it for name, it in namespace.items() if name[:2] != "__"})

    def for_arguments(self) -> Hooks:
        return {
            "_make_function": self._make_function,
            "_function_setstate": self._fill_function,
            "_class_setstate": self._fill_class,
            "marker": lambda namespace, name: self._globals[namespace][0].setdefault(name, object()),
            **dict.fromkeys(MAKE_CLASS, self._make_class),
        }

    def _note_globals(self, make: Callable[..., object], code: object, namespace: Any, *others: object) -> object:
        self._made.append(namespace)
        return make(code, namespace, *others)

    def _note_class(self, make: Callable[..., type], *parts: Any) -> type:
        return self._classes.setdefault(parts[-2], self._of_module(parts) or self._skeleton(make, *parts))

    def _skeleton(self, make: Callable[..., type], *parts: Any) -> type:
        """The script's hooks for new classes have run on the client, and their effects come with the pickle."""
        metaclass, bases = origins_of(parts)
        hooks = [(kind, "__init_subclass__") for base in bases for kind in base.__mro__]
        hooks += [(kind, name) for kind in type.mro(metaclass) for name in ("__new__", "__init__")]
        hidden = {(kind, name): vars(kind)[name] for kind, name in hooks if kind in self._filled and name in vars(kind)}
        for kind, name in hidden:
            type.__delattr__(kind, name)
        try:
            return make(*parts)
        finally:
            for (kind, name), hook in hidden.items():
                type.__setattr__(kind, name, hook)

    def _of_module(self, parts: tuple[Any, ...]) -> type | None:
        """The class that other modules get by their import."""
        module = parts[4] if isinstance(parts[0], tuple) else parts[3].get("__module__")
        found = vars(importlib.import_module(module)).get(parts[1]) if module in self._imported else None
        if not isinstance(found, type) or found.__module__ != module:
            return None
        self._final += [found] * (found not in self._final)
        return found

    def _make_class(self, make: Callable[..., type], *parts: Any) -> type:
        """The ids count from 0 in each submission. So a class that only arguments have is known by more than that."""
        *first, number, last = parts
        metaclass, bases = origins_of(parts)
        key = f"{number} {parts[1]} {[id(it) for it in (metaclass, *bases)]} {parts[3]}"
        return self._classes.get(number) or self._of_module(parts) or self._skeleton(make, *first, key, last)

    def _fill_class(self, fill: Callable[..., object], kind: type, state: Any) -> None:
        if kind in self._final:
            return
        for name in self._filled.get(kind, set()) - state[0].keys():
            delattr(kind, name)
        self._filled[kind] = set(state[0])
        fill(kind, state)

    def _make_function(self, make: Callable[..., object], code: types.CodeType, own: Any, *others: object) -> object:
        namespace, names = self._globals.get(name_of(own), (own, frozenset()))
        known = namespace.get(code.co_name) if code.co_name in names and not code.co_freevars else None
        return known if is_same(known, code, namespace) else make(code, namespace, *others)

    def _fill_function(self, fill: Callable[..., object], function: Any, state: Any) -> None:
        namespace, names = self._globals.get(name_of(function.__globals__), ({}, frozenset()))
        if namespace is function.__globals__:
            if function.__code__.co_name in names and namespace.get(function.__code__.co_name) is function:
                return
            state[1]["__globals__"] = {name: it for name, it in state[1]["__globals__"].items() if name not in names}
        fill(function, state)


def origins_of(parts: tuple[Any, ...]) -> tuple[type, tuple[type, ...]]:
    """The metaclass and the bases of a class. An enum's parts begin with its bases."""
    return (type, parts[0]) if isinstance(parts[0], tuple) else (parts[0], types.resolve_bases(parts[2]))


def is_same(known: object, code: types.CodeType, namespace: Namespace) -> bool:
    if not isinstance(known, types.FunctionType) or known.__globals__ is not namespace:
        return False
    return known.__code__ == code and known.__code__.co_filename == code.co_filename
