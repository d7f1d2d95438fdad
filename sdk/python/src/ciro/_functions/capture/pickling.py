"""Pickles a function and the arguments of its calls. If that fails, it names the variable or the argument."""

import contextlib
import functools
import hashlib
import io
import pickle
import sys
import threading
import types
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import cloudpickle

from ..on_worker._ciro.namespaces import IS_OTHER, name_of
from . import refusals, stand_ins, unreached
from .captured import Captured
from .large import OfCall
from .lasting import CallablePickler, has_state
from .pickler import IMMUTABLE, Pickler, names_in
from .stand_ins import defining_modules

_registry = threading.RLock()
_UNPICKLABLE = (TypeError, pickle.PicklingError)


class Pickling:
    """For the function and all arguments of one submission."""

    def __init__(self, has_paths: bool = False) -> None:
        self.captured = Captured(has_paths)
        self._namespaces: dict[object, dict[str, Any]] = {}
        self._of_function: set[type] = set()

    def dump_function(self, function: object) -> bytes:
        """Two pickles: the function, and the list of the functions and classes that have gone with it."""
        file = io.BytesIO()
        pickler = Pickler(file, self.captured)
        with _by_value(), _naming_the_variable(function, [pickler]):
            pickler.dump(function)
            pickler.dump([helper for helper in pickler.by_value if helper is not function])
        self._note([pickler])
        return file.getvalue()

    def dump_callable(self, function: object) -> bytes:
        """For an executor. As `dump_function`, but the first pickle has the parts that `lasting.py` describes."""
        for_each_call, file = io.BytesIO(), io.BytesIO()
        first, second = CallablePickler(for_each_call, self.captured), Pickler(file, self.captured)
        second.globals_ref = first.globals_ref
        with _by_value(), _naming_the_variable(function, [first, second]):
            first.dump(function)
            second.dump((first.lasting, first.used_globals, for_each_call.getvalue()))
            second.dump(list(second.by_value))
        self._note([first, second])
        return file.getvalue()

    def freeze(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> object:
        """The arguments as they are now: the caller may change them for its next call."""
        if IMMUTABLE.issuperset(map(type, (*args, *kwargs.values()))):
            return args, kwargs
        return self._dump_arguments(args, kwargs, None)

    def freeze_without_large(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[object, OfCall]:
        """As `freeze`, and the large values among the arguments."""
        large: OfCall = {}
        if {int, float, bool, type(None)}.issuperset(map(type, (*args, *kwargs.values()))):
            return (args, kwargs), large
        return self._dump_arguments(args, kwargs, large), large

    def note_argument_classes(self) -> None:
        """A kept process may have cached what an earlier definition of such a class has computed."""
        by_value = self.captured.classes_by_value - self._of_function
        if kinds := [it for it in self.captured.classes if it in by_value]:
            self.captured.argument_classes = hashlib.sha256(Pickling().dump_function(kinds)).hexdigest()

    def _dump_arguments(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], large: OfCall | None) -> bytes:
        file = io.BytesIO()
        pickler = _ArgumentPickler(file, self.captured, large)
        pickler.of_function = self._namespaces
        with _by_value():
            try:
                pickler.dump((args, kwargs))
            except _UNPICKLABLE as error:
                given = [*enumerate(args, 1), *kwargs.items()]
                name = next((name for name, value in given if not _can_pickle(value)), "")
                raise refusals.of_argument(f"the argument {name}".strip(), error) from None
        # A process pool gives each call a copy too. Only an executor's calls have large values.
        if large is None:
            self.captured.generators_in_calls.update(pickler.generators.values())
            self._note_bare(pickler, [*args, *kwargs.values()])
        return file.getvalue()

    def _note_bare(self, pickler: Pickler, values: Iterable[object]) -> None:
        self.captured.bare_generators.update(
            pickler.generators[id(it)] for it in values if id(it) in pickler.generators
        )

    def _note(self, picklers: list[Pickler]) -> None:
        self.captured.generators = _unseeded(picklers)
        self.captured.globals = _changeable_globals(_functions_of(picklers))
        self._of_function = set(self.captured.classes_by_value)
        self.captured.functions = functions = _functions_of(picklers)
        self.captured.differences = [*unreached.differences_of(functions, self.captured.classes_by_value)]
        for pickler in (it for it in picklers if it.generators):
            self._note_bare(pickler, (value for _, value in _variables_of(functions)))
        self._namespaces = {name: it for pickler in reversed(picklers) for name, it in pickler.namespaces.items()}


class _ArgumentPickler(Pickler):
    """A worker gives the functions in arguments the globals of the call's function, unless those are marked."""

    of_function: dict[object, dict[str, Any]]

    def persistent_id(self, value: Any) -> object:
        """A marker of the script, such as `MISSING = object()`, is the function's own."""
        if type(value) is object and not stand_ins.holder_of(value):
            for key, namespace in self.of_function.items():
                if names := [name for name, it in namespace.items() if it is value]:
                    return [key, names[0]]
        return super().persistent_id(value)

    def _on_function(self, function: types.FunctionType, namespace: dict[str, Any], state: dict[str, Any]) -> None:
        name = name_of(namespace, namespace.get("__file__"))
        if self.of_function.get(name, function.__globals__) is not function.__globals__:
            namespace[IS_OTHER] = True


def plain_state_of(function: object) -> object:
    """All that decides on the pickle of a function that uses only modules and constants. None for other functions."""
    if not isinstance(function, types.FunctionType) or has_state(function):
        return None
    used = [function.__globals__.get(name) for name in names_in(function.__code__)]
    if not all(type(it) in IMMUTABLE or type(it) is types.ModuleType for it in used):
        return None
    # 1, 1.0 and True are equal, as are 0.0 and -0.0. The values keep the ids in use.
    return function, function.__code__, tuple(map(id, used)), tuple(used)


def _functions_of(picklers: list[Pickler]) -> list[types.FunctionType]:
    return [it for pickler in picklers for it in pickler.by_value if isinstance(it, types.FunctionType)]


def _changeable_globals(functions: list[types.FunctionType]) -> dict[tuple[str, str], object]:
    return {
        (function.__globals__.get("__name__", ""), name): value
        for function in functions
        for name in names_in(function.__code__)
        if type(value := function.__globals__.get(name)) not in {*IMMUTABLE, tuple, types.FunctionType}
        and not isinstance(value, type | types.ModuleType)
    }


def _unseeded(picklers: list[Pickler]) -> dict[bytes, str]:
    """The generators that have gone with a function, unless it seeds any."""
    generators = {number: state for pickler in picklers for number, state in pickler.generators.items()}
    functions = _functions_of(picklers) if generators else []
    if any("seed" in names_in(function.__code__) for function in functions):
        return {}
    names = {id(value): name for function in functions for name, value in function.__globals__.items()}
    return {state: names.get(number, "of the function") for number, state in generators.items()}


@contextlib.contextmanager
def _naming_the_variable(function: object, picklers: list[Pickler]) -> Iterator[None]:
    try:
        yield
    except _UNPICKLABLE as error:
        for name, value in _variables_of([*reversed(_functions_of(picklers)), function]):
            if not isinstance(value, types.FunctionType | type) and not _can_pickle(value):
                raise refusals.of_variable(name, value, error) from None
        raise


def _variables_of(callables: Iterable[object]) -> Iterator[tuple[str, object]]:
    for it in callables:
        if isinstance(it, types.FunctionType):
            yield from ((name, it.__globals__.get(name)) for name in names_in(it.__code__))
            cells = zip(it.__code__.co_freevars, it.__closure__ or (), strict=True)
            yield from ((name, cell.cell_contents) for name, cell in cells if cell != types.CellType())
        elif isinstance(it, functools.partial):
            yield from _variables_of([it.func])
            yield from (
                (f"the argument {name}", value) for name, value in [*enumerate(it.args, 1), *it.keywords.items()]
            )
        else:
            bound = getattr(it, "__self__", it)
            yield from ((f"self.{name}", value) for name, value in getattr(bound, "__dict__", {}).items())
            yield f"this {type(bound).__name__}", bound


def _can_pickle(value: object) -> bool:
    try:
        Pickler(io.BytesIO(), Captured()).dump(value)
    except _UNPICKLABLE:
        return False
    return True


@contextlib.contextmanager
def _by_value() -> Iterator[None]:
    """Other users of cloudpickle in this process keep their settings."""
    with _registry, contextlib.ExitStack() as undo:
        for name in defining_modules - cloudpickle.list_registry_pickle_by_value() - {"__main__"}:
            if module := sys.modules.get(name):
                cloudpickle.register_pickle_by_value(module)
                undo.callback(cloudpickle.unregister_pickle_by_value, module)
        yield
