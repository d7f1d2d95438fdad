"""Pickles a function and its arguments, and notes which modules and classes they need.

The same function gives the same bytes in every process and at every place of its script, so that `key=` finds its jobs
again. For that, sets of texts are sorted, classes have no random ids, and code has neither its file nor its first line.
"""

import collections
import contextlib
import copy
import dis
import functools
import io
import operator
import re
import sys
import threading
import types
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import cloudpickle

from ..._transport import log
from . import stand_ins
from .large import Large, large_of

# The modules that define remote functions. They may be scripts, so a worker imports them only if other modules do.
defining_modules: set[str] = set()

_IMMUTABLE = frozenset({int, float, bool, str, bytes, type(None)})
_CACHED = type(functools.cache(abs))
_registry = threading.RLock()
# A job can have only so many shared files. Further large values stay in its input.
_LARGE_MAX = 32


class Sent:
    """What the client knows about the code of one submission."""

    def __init__(self) -> None:
        # The modules that the code imports or uses, and those among them that its values come from.
        self.modules: set[str] = set()
        self.modules_of_values: set[str] = set()
        # The top-level names of the project's modules that were sent.
        self.own_modules: set[str] = set()
        # All that those import.
        self.modules_of_own: set[str] = set()
        self.classes: dict[type, int] = {}
        self.classes_by_value: set[type] = set()
        # The name of each random generator by its state, and how many calls have it in their arguments.
        self.generators: dict[bytes, str] = {}
        self.generators_in_calls = collections.Counter[bytes]()
        # The local directories that get the function's files.
        self.writes: list[Path] = []
        # The subjects of the warnings that were given. A client shares them among its submissions.
        self.told: set[str] = set()
        # The real path and the lines before a function, by the name of its file on the worker.
        self.places: dict[str, tuple[str, int]] = {}

    def copy(self) -> "Sent":
        """For another thread, while more calls are pickled."""
        other = Sent()
        vars(other).update({name: copy.copy(it) for name, it in vars(self).items()})
        self.generators_in_calls.clear()
        return other

    def warn_once(self, subject: str, text: str) -> None:
        if subject not in self.told:
            self.told.add(subject)
            log.warning("%s", text)

    def is_own(self, kind: type) -> bool:
        return kind in self.classes_by_value or kind.__module__.partition(".")[0] in self.own_modules

    def class_named(self, module: str, name: str) -> type | None:
        """Imports nothing."""
        is_own = module.partition(".")[0] in self.own_modules and module in sys.modules
        candidates = [*self.classes, vars(sys.modules[module]).get(name) if is_own else None]
        kinds = (it for it in candidates if isinstance(it, type) and it.__module__ == module)
        return next((it for it in kinds if name in (it.__qualname__, it.__name__)), None)


class Pickling(Sent):
    """For the function and all arguments of one submission."""

    def dump_function(self, function: object) -> bytes:
        """Two pickles: the function, and the list of the functions and classes that have gone with it."""
        file = io.BytesIO()
        with _by_value():
            pickler = Pickler(file, self)
            pickler.dump(function)
            pickler.dump([helper for helper in pickler.by_value if helper is not function])
        self.generators = _unseeded(pickler)
        return file.getvalue()

    def freeze(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> object:
        """The arguments as they are now: the caller may change them for its next call."""
        if _IMMUTABLE.issuperset(map(type, (*args, *kwargs.values()))):
            return args, kwargs
        return self._dump_arguments(args, kwargs, None)

    def freeze_without_large(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[object, frozenset[Large]]:
        """As `freeze`, and the large values that the arguments refer to."""
        large: list[Large] = []
        if {int, float, bool, type(None)}.issuperset(map(type, (*args, *kwargs.values()))):
            return (args, kwargs), frozenset()
        return self._dump_arguments(args, kwargs, large), frozenset(large)

    def _dump_arguments(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], large: list[Large] | None) -> bytes:
        file = io.BytesIO()
        with _by_value():
            pickler = Pickler(file, self, large)
            pickler.dump((args, kwargs))
        self.generators_in_calls.update(pickler.generators.values())
        return file.getvalue()


def plain_state_of(function: object) -> object:
    """All that decides on the pickle of a function that uses only modules and constants. None for other functions."""
    if not isinstance(function, types.FunctionType):
        return None
    if function.__closure__ or function.__defaults__ or function.__kwdefaults__ or vars(function):
        return None
    used = [function.__globals__.get(name) for name in _names_in(function.__code__)]
    if not all(type(it) in _IMMUTABLE or type(it) is types.ModuleType for it in used):
        return None
    # 1, 1.0 and True are equal, as are 0.0 and -0.0. The values keep the ids in use.
    return function, function.__code__, tuple(map(id, used)), tuple(used)


def _unseeded(pickler: "Pickler") -> dict[bytes, str]:
    """The generators that have gone with a function, unless it seeds any."""
    functions = [it for it in pickler.by_value if isinstance(it, types.FunctionType)] if pickler.generators else []
    if any("seed" in _names_in(function.__code__) for function in functions):
        return {}
    names = {id(value): name for function in functions for name, value in function.__globals__.items()}
    return {state: names.get(number, "of the function") for number, state in pickler.generators.items()}


@contextlib.contextmanager
def _by_value() -> Iterator[None]:
    """Other users of cloudpickle in this process keep their settings."""
    with _registry, contextlib.ExitStack() as undo:
        for name in defining_modules - cloudpickle.list_registry_pickle_by_value() - {"__main__"}:
            if module := sys.modules.get(name):
                cloudpickle.register_pickle_by_value(module)
                undo.callback(cloudpickle.unregister_pickle_by_value, module)
        yield


class _Call:
    """Is unpickled as the result of a call."""

    def __init__(self, function: object, *args: object) -> None:
        self._reduced = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: io.BytesIO, sent: Sent, large: list[Large] | None = None) -> None:
        super().__init__(file)
        self._sent, self.by_value, self._large = sent, list[object](), large
        # The state of each random generator, by its id.
        self.generators: dict[int, bytes] = {}
        # Each value is kept beside its name, so that no other gets its id.
        self._named: dict[int, tuple[object, object]] = {}

    def persistent_id(self, value: Any) -> object:
        if known := self._named.get(id(value)):
            return known[0]
        name: object
        if type(value) in (set, frozenset) and _IMMUTABLE.issuperset(map(type, value)):
            name = len(self._named), type(value), sorted(value, key=repr)
        elif self._large is not None and len(self._large) < _LARGE_MAX and (large := large_of(value)):
            self._large.append(large)
            self._sent.modules.add(type(value).__module__)
            name = len(self._named), None, large.sha256
        else:
            return None
        self._named[id(value)] = name, value
        return name

    def reducer_override(self, value: Any) -> Any:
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
            self._sent.modules.add(value.__name__)
        elif isinstance(module := getattr(value, "__module__", None), str):
            self._sent.modules.add(module)
            self._sent.modules_of_values.add(module)
        reduced = _reduce_cached(value) if isinstance(value, _CACHED) else super().reducer_override(value)
        number = self._sent.classes.setdefault(value, len(self._sent.classes)) if isinstance(value, type) else None
        if reduced is NotImplemented or not isinstance(value, type | types.FunctionType | _CACHED):
            return reduced
        self.by_value.append(value)
        if isinstance(value, type):
            self._sent.classes_by_value.add(value)
        if isinstance(value, types.FunctionType):
            _add_submodules(value, reduced[2][1])
        return reduced if number is None else _without_chance(reduced, number)

    def _reduce_code(self, code: types.CodeType) -> Any:
        if code.co_filename not in self._sent.places:
            self._sent.modules.update(_imports_in(code))
            code = _moved(code, self._file_name_for(code), code.co_firstlineno - 1)
        make, args = self.dispatch_table[types.CodeType](code)
        # cloudpickle 3.1.3 replaces the name.
        return make, tuple(code.co_filename if type(it) is str and it == "<dynamic-code>" else it for it in args)

    def _file_name_for(self, code: types.CodeType) -> str:
        place, name = (code.co_filename, code.co_firstlineno - 1), f"<{code.co_name.strip('<>')}>"
        while self._sent.places.setdefault(name, place) != place:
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
    names = set(_names_in(function.__code__))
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


def _names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _names_in(constant)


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
