"""The pickler for functions and arguments. It notes which modules and classes they need.

The same function gives the same bytes in every process and at every place of its script, so that `key=` finds its jobs
again. For that, sets of texts are sorted, classes have no random ids, and code has neither its file nor its first line.
Globals have `__file__` only if a function names it. A later release must be able to give the same bytes too.
"""

import dis
import functools
import io
import operator
import re
import sys
import types
from collections.abc import Iterator
from typing import Any

import cloudpickle

from ..on_worker._ciro.namespaces import name_of
from . import refusals, stand_ins
from .captured import Captured
from .large import OfCall, is_shared, large_of
from .stand_ins import defining_modules

IMMUTABLE = frozenset({int, float, bool, str, bytes, type(None)})
CACHED = type(functools.cache(abs))
# A job can have only so many shared files. Further large values stay in its input.
_LARGE_MAX = 32


class _Call:
    """Is unpickled as the result of a call."""

    def __init__(self, function: object, *args: object) -> None:
        self._reduced = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: io.BytesIO, captured: Captured, large: OfCall | None = None) -> None:
        super().__init__(file)
        self._captured, self.by_value, self._large = captured, list[object](), large
        self._bytes_in_input = 0
        # The state of each random generator, by its id.
        self.generators: dict[int, bytes] = {}
        # The first globals of each module that a function has gone with.
        self.namespaces: dict[object, dict[str, Any]] = {}
        # Each value is kept beside its name, so that no other gets its id.
        self._named: dict[int, tuple[object, object]] = {}

    def persistent_id(self, value: Any) -> object:
        if known := self._named.get(id(value)):
            return known[0]
        name: object
        if type(value) in (set, frozenset) and IMMUTABLE.issuperset(map(type, value)):
            name = len(self._named), type(value), sorted(value, key=repr)
        elif self._large is not None and len(self._large) < _LARGE_MAX and (large := large_of(value)):
            refusals.check(value)
            self._captured.modules.add(type(value).__module__)
            name = (len(self._named), None, large.sha256) if is_shared(large, self._bytes_in_input) else None
            self._large[large.sha256] = large if name else None
            self._bytes_in_input += 0 if name else len(large.content)
        else:
            return None
        self._named[id(value)] = name, value
        return name

    def reducer_override(self, value: Any) -> Any:
        refusals.check(value)
        self._captured.classes_of_values.add(type(value))
        if (stand_in := stand_ins.reduce(value)) is not NotImplemented:
            return stand_in
        if state := stand_ins.state_of_generator(value):
            self.generators[id(value)] = state
        if isinstance(value, types.CodeType):
            return self._reduce_code(value)
        if isinstance(value, functools.cached_property):
            # Before Python 3.12 it has a lock.
            return type(value), (value.func,), {"attrname": value.attrname}
        if isinstance(value, types.ModuleType):
            self._captured.modules.add(value.__name__)
        elif isinstance(module := getattr(value, "__module__", None), str):
            self._captured.modules.add(module)
            self._captured.modules_of_values.add(module)
        reduced = _reduce_cached(value) if isinstance(value, CACHED) else super().reducer_override(value)
        number = (
            self._captured.classes.setdefault(value, len(self._captured.classes)) if isinstance(value, type) else None
        )
        if reduced is NotImplemented or not isinstance(value, type | types.FunctionType | CACHED):
            return reduced
        self.by_value.append(value)
        if isinstance(value, type):
            self._captured.classes_by_value.add(value)
            if value not in self._captured.classes_of_values:
                # An earlier pickle or copy of an instance has added it.
                reduced[2][0].pop("__slotnames__", None)
        if isinstance(value, types.FunctionType):
            if not self._captured.has_paths:
                reduced[1][1].pop("__file__", None)
            _add_submodules(value, reduced[2][1])
            self._on_function(value, reduced[1][1], reduced[2][1])
        return reduced if number is None else _without_chance(reduced, number)

    def _on_function(self, function: types.FunctionType, namespace: dict[str, Any], state: dict[str, Any]) -> None:
        """`namespace` becomes the function's globals on the worker, and `state["__globals__"]` fills it."""
        self.namespaces.setdefault(name_of(namespace, namespace.get("__file__")), function.__globals__)

    def _reduce_code(self, code: types.CodeType) -> Any:
        if code.co_filename not in self._captured.places:
            self._captured.modules.update(_imports_in(code))
            code = _moved(code, self._file_name_for(code), code.co_firstlineno - 1)
        make, args = self.dispatch_table[types.CodeType](code)
        # cloudpickle 3.1.3 replaces the name.
        return make, tuple(code.co_filename if type(it) is str and it == "<dynamic-code>" else it for it in args)

    def _file_name_for(self, code: types.CodeType) -> str:
        place, name = (code.co_filename, code.co_firstlineno - 1), f"<{code.co_name.strip('<>')}>"
        while self._captured.places.setdefault(name, place) != place:
            name = name[:-1] + "'>"
        return name


def _reduce_cached(cached: Any) -> Any:
    """The worker gets a cached function of the script with an empty cache."""
    is_importable = getattr(sys.modules.get(cached.__module__), cached.__qualname__.partition(".")[0], None) is not None
    if is_importable and cached.__module__ not in {"__main__", *defining_modules} and "<" not in cached.__qualname__:
        return NotImplemented
    parameters = cached.cache_parameters()
    decorator = _Call(functools.lru_cache, parameters["maxsize"], parameters["typed"])
    return operator.methodcaller("__call__", cached.__wrapped__), (decorator,)


def _add_submodules(function: types.FunctionType, state: dict[str, Any]) -> None:
    """cloudpickle imports `a.b` for a function that uses `a.b.c`, but not if it does so only in inner code."""
    cells = [cell for cell in function.__closure__ or () if cell != types.CellType()]
    used = [*state["__globals__"].values(), *(cell.cell_contents for cell in cells)]
    names = set(names_in(function.__code__))
    found = {module.__name__: module for it in used for module in _submodules(it, names)}
    known = state["_cloudpickle_submodules"]
    known += [found[name] for name in sorted(found) if found[name] not in known]


def _submodules(package: object, names: set[str]) -> Iterator[types.ModuleType]:
    """The imported modules below a package that these attribute names lead to."""
    for name in names if isinstance(package, types.ModuleType) else ():
        path = f"{vars(package).get('__name__')}.{name}"
        if (module := sys.modules.get(path)) and module.__name__ == path:
            yield module
            yield from _submodules(module, names)


def names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from names_in(constant)


def _without_chance(reduced: Any, number: int) -> Any:
    """A class without its random id, and without its place in the script."""
    args = (f"class-{number}" if isinstance(it, str) and re.fullmatch("[0-9a-f]{32}", it) else it for it in reduced[1])
    for state in reduced[2:3]:
        state[0].pop("__firstlineno__", None)
    return reduced[0], tuple(args), *reduced[2:]


def _moved(code: types.CodeType, file_name: str, lines: int) -> types.CodeType:
    inner = (_moved(it, file_name, lines) if isinstance(it, types.CodeType) else it for it in code.co_consts)
    first = max(code.co_firstlineno - lines, 1)
    return code.replace(co_filename=file_name, co_firstlineno=first, co_consts=tuple(inner))


@functools.lru_cache(1024)
def _imports_in(code: types.CodeType) -> frozenset[str]:
    """The modules that code and its inner functions may import. `from a import b` gives `a` and `a.b`.

    An executor pickles its function for each call, and reading the bytecode would take half of that time.
    """
    module, found = "", set[str]()
    for step in dis.get_instructions(code):
        if step.opname == "IMPORT_NAME":
            found.add(module := step.argval)
        elif step.opname == "IMPORT_FROM":
            found.add(f"{module}.{step.argval}")
    return frozenset(found).union(*(_imports_in(it) for it in code.co_consts if isinstance(it, types.CodeType)))
