"""Notices that the script has changed a global since a pool was made. A local pool's processes would not see that.

It sees an assignment, and a change of the items of a small list, dict or set, or of the attributes of an object.
"""

import dis
import functools
import itertools
import sys
import types
from collections.abc import Iterable

from ..._errors import CannotTravel
from .pickler import IMMUTABLE

_ITEMS_MAX = 10_000


class ScriptGlobals:
    def __init__(self) -> None:
        self._namespace = vars(sys.modules["__main__"])
        self._then = {name: (it, _items_of(it)) for name, it in list(self._namespace.items())}

    def check(self, functions: Iterable[types.FunctionType]) -> None:
        """A global that one of them assigns, as an initializer does, is the worker's own."""
        codes = [it.__code__ for it in functions if it.__globals__ is self._namespace]
        read = {name for code in codes for name in _globals_in(code, "LOAD_GLOBAL")}
        assigned = {name for code in codes for name in _globals_in(code, "STORE_GLOBAL")}
        for name in sorted((read - assigned) & self._then.keys() & self._namespace.keys()):
            if self._has_changed(name):
                raise CannotTravel(
                    f"the function uses the global {name}, which has changed since the pool was made, and a local pool "
                    "would keep the old value: pass it as an argument, or make the pool afterwards"
                )

    def _has_changed(self, name: str) -> bool:
        (value, items), now = self._then[name], self._namespace[name]
        items_now = _items_of(now)
        return not _is_same(value, now) or len(items) != len(items_now) or not all(map(_is_same, items, items_now))


def _items_of(value: object) -> list[object]:
    """It runs none of the value's code. The attributes of a library's object are often caches."""
    if type(value).__module__ in ("__main__", "argparse", "types"):
        value = object.__getattribute__(value, "__dict__") if type(value).__dictoffset__ else None
    if type(value) is dict and len(value) <= _ITEMS_MAX:
        return list(itertools.chain.from_iterable(value.copy().items()))
    if (type(value) is list or type(value) is set) and len(value) <= _ITEMS_MAX:
        return list(value)
    return []


def _is_same(then: object, now: object) -> bool:
    return then is now or (type(then) in IMMUTABLE and type(then) is type(now) and then == now)


@functools.lru_cache(1024)
def _globals_in(code: types.CodeType, operation: str) -> frozenset[str]:
    own = frozenset(it.argval for it in dis.get_instructions(code) if it.opname == operation)
    return own.union(*(_globals_in(it, operation) for it in code.co_consts if isinstance(it, types.CodeType)))
