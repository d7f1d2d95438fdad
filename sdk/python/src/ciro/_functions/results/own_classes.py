"""Rebuilds values of the classes that this client has sent. It runs no `__init__` or `__new__` of theirs."""

import collections
import dataclasses
import enum
import functools
import operator
from typing import Any

_FROZEN = (tuple, frozenset, str, bytes, int, float)
# The first of these that a class derives from says how it is filled.
_FILLED: dict[type[Any], str] = {
    collections.OrderedDict: "update",
    collections.defaultdict: "update",
    collections.deque: "extend",
    dict: "update",
    list: "extend",
    set: "update",
}


def rebuild(kind: type[Any], content: Any, attributes: Any) -> object:
    """`content` is the name of an enum's member, the fields of a dataclass, or the value of a built-in base."""
    if hasattr(kind, "__del__"):
        raise ValueError("it names a class with __del__")
    if issubclass(kind, enum.Flag) and isinstance(content, list):
        return functools.reduce(operator.or_, (kind(it) if type(it) is int else kind[it] for it in content), kind(0))
    if issubclass(kind, enum.Enum):
        return kind[content]
    if dataclasses.is_dataclass(kind):
        if {*content} != {it.name for it in dataclasses.fields(kind)}:
            raise ValueError("it names a class that this client has not sent")
        content, attributes = None, {**attributes, **content}
    rebuilt = _with_content(kind, content)
    for name, value in attributes.items():
        if name.startswith("__") and name.endswith("__"):
            raise ValueError("it sets a special attribute")
        object.__setattr__(rebuilt, name, value)
    return rebuilt


def _with_content(kind: type[Any], content: Any) -> object:
    base: Any = next((it for it in (*_FROZEN, *_FILLED) if issubclass(kind, it)), object)
    if base is object:
        return object.__new__(kind)
    # bytes(10**12) would take that much memory.
    if not isinstance(content, base) or len(getattr(kind, "_fields", ())) not in (
        0,
        len(content) if base is tuple else 0,
    ):
        raise ValueError("a value does not fit its class")
    if base in _FROZEN:
        return base.__new__(kind, content)
    rebuilt = base.__new__(kind)
    if base is collections.deque:
        base.__init__(rebuilt, (), content.maxlen)
    getattr(base, _FILLED[base])(rebuilt, content)
    if base is collections.defaultdict:
        rebuilt.default_factory = content.default_factory
    return rebuilt
