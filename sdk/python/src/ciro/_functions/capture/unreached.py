"""Finds what a function reaches without naming it. Only what it names goes to a worker."""

import sys
import types
from collections.abc import Callable, Collection, Iterator

from .pickler import names_in


def differences_of(functions: list[types.FunctionType], classes: Collection[type]) -> Iterator[str]:
    """`functions` and `classes` are all that go by value."""
    names = {name for function in functions for name in names_in(function.__code__)}
    if sys.argv[1:] and any({"sys", "argv"} <= set(names_in(function.__code__)) for function in functions):
        yield "the function reads sys.argv, which has no arguments on a worker: pass them to the call"
    if "__subclasses__" in names:
        subclasses_of: Callable[[type], list[type]] = type.__subclasses__
        for left in (it for kind in classes for it in subclasses_of(kind) if it not in classes):
            yield f"the function lists subclasses, and {left.__name__} does not go with it: name that class in it"
    for function in functions:
        own = set(names_in(function.__code__))
        texts = _texts_in(function.__code__) if "globals" in own or {"modules", "__name__"} <= own else ()
        for name in (it for it in texts if it in function.__globals__ and it not in names and not it.startswith("__")):
            yield f"the function looks for {name} in globals(), so it does not go with it: use the plain name"


def _texts_in(code: types.CodeType) -> Iterator[str]:
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _texts_in(constant)
        elif isinstance(constant, str):
            yield constant
