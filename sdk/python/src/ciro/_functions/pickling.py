"""Pickles a function and its arguments, and notes which modules they need.

The same script gives the same bytes in every process, so that `key=` finds its jobs again. For that, sets of texts are
sorted, classes have no random ids, and code has no directory in its file name.
"""

import contextlib
import dis
import io
import os
import re
import sys
import threading
import types
from collections.abc import Iterator, Mapping
from typing import Any

import cloudpickle

# The modules that define remote functions. They make a Client, so a worker must not import them.
defining_modules: set[str] = set()
# The whole paths of pickled code by its file name, for tracebacks. None: several files have that name.
source_paths: dict[str, str | None] = {}

_IMMUTABLE = frozenset({int, float, bool, str, bytes, type(None)})
_registry = threading.RLock()


class Pickling:
    """For the function and all arguments of one submission."""

    def __init__(self) -> None:
        self.modules: set[str] = set()
        self.classes: dict[type, int] = {}

    def dumps(self, value: object) -> bytes:
        file = io.BytesIO()
        with _by_value():
            Pickler(file, self).dump(value)
        return file.getvalue()

    def freeze(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> object:
        """The arguments as they are now: the caller may change them for its next call."""
        if _IMMUTABLE.issuperset(map(type, (*args, *kwargs.values()))):
            return args, kwargs
        return self.dumps((args, kwargs))


@contextlib.contextmanager
def _by_value() -> Iterator[None]:
    """Other users of cloudpickle in this process keep their settings."""
    with _registry, contextlib.ExitStack() as undo:
        for name in defining_modules - cloudpickle.list_registry_pickle_by_value() - {"__main__"}:
            if module := sys.modules.get(name):
                cloudpickle.register_pickle_by_value(module)
                undo.callback(cloudpickle.unregister_pickle_by_value, module)
        yield


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: io.BytesIO, pickling: Pickling) -> None:
        super().__init__(file)
        self._pickling = pickling
        # Each set is kept, so that no other gets its id.
        self._sets: dict[int, tuple[int, object]] = {}

    def persistent_id(self, value: Any) -> object:
        if type(value) in (set, frozenset) and _IMMUTABLE.issuperset(map(type, value)):
            number, _ = self._sets.setdefault(id(value), (len(self._sets), value))
            return number, type(value), sorted(value, key=repr)
        return None

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, types.CodeType):
            return self._reduce_code(value)
        if isinstance(value, types.ModuleType):
            self._pickling.modules.add(value.__name__)
        elif isinstance(module := getattr(value, "__module__", None), str):
            self._pickling.modules.add(module)
        reduced = super().reducer_override(value)
        if not isinstance(value, type) or reduced is NotImplemented:
            return reduced
        number = self._pickling.classes.setdefault(value, len(self._pickling.classes))
        args = (
            f"class-{number}" if isinstance(it, str) and re.fullmatch("[0-9a-f]{32}", it) else it for it in reduced[1]
        )
        return reduced[0], tuple(args), *reduced[2:]

    def _reduce_code(self, code: types.CodeType) -> Any:
        self._pickling.modules.update(imports_of(code))
        name = os.path.basename(code.co_filename)
        if source_paths.setdefault(name, code.co_filename) != code.co_filename:
            source_paths[name] = None
        return self.dispatch_table[types.CodeType](code.replace(co_filename=name))


def imports_of(code: types.CodeType) -> Iterator[str]:
    """The modules that code and its inner functions import."""
    yield from (step.argval for step in dis.get_instructions(code) if step.opname == "IMPORT_NAME")
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from imports_of(constant)
