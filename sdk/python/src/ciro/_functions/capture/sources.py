"""Reads the source of an own module as this process has imported it.

A text that was read once is used until the module is loaded again, so saving the file changes no call. If the file was
edited before that first reading, the imported text is lost, and the call is refused.
"""

import contextlib
import dis
import functools
import importlib.machinery
import importlib.util
import itertools
import marshal
import os
import sys
import types
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple


class Source(NamedTuple):
    module: str
    content: bytes
    # That of the loaded module, which a reload replaces. None if the module is not loaded.
    spec: object
    is_edited: bool = False


_imported: dict[Path, Source] = {}


def spec_of(module: str) -> object:
    loaded = sys.modules.get(module)
    return vars(loaded).get("__spec__") if isinstance(loaded, types.ModuleType) else None


def read(module: str, path: Path) -> Source:
    """Blocks."""
    content, spec, known = path.read_bytes(), spec_of(module), _imported.get(path)
    # Other loaders, such as that of pytest, change the code.
    if type(getattr(spec, "loader", None)) is not importlib.machinery.SourceFileLoader:
        return Source(module, content, spec)
    if Path(vars(loaded := sys.modules[module]).get("__file__") or "").absolute() != path:
        return Source(module, content, spec)
    # IPython's autoreload replaces the code of functions without a reload.
    if known and known.spec is spec and (known.content == content or _has_functions_of(loaded, known.content)):
        return known
    is_patched = known is not None and known.spec is spec
    if not _has_functions_of(loaded, content) or (not is_patched and _had_other_bytecode(loaded, content)):
        return Source(module, content, spec, is_edited=True)
    _imported[path] = Source(module, content, spec)
    return _imported[path]


def _has_functions_of(module: types.ModuleType, content: bytes) -> bool:
    """A reload leaves removed functions in the module, so only those count that the text has too."""
    if not (compiled := _compiled(content)):
        return False
    written = list(_codes_in(compiled))
    names = {code.co_name for code in written}
    loaded = (it.__code__ for it in _functions_in(vars(module)))
    own = {_outline(code) for code in loaded if code.co_filename == module.__file__ and code.co_name in names}
    return own <= set(map(_outline, written))


def _functions_in(namespace: dict[str, object], depth: int = 0) -> Iterator[types.FunctionType]:
    for value in list(namespace.values()):
        if type(value) in (staticmethod, classmethod, type(_compiled)):
            value = getattr(value, "__wrapped__", None)
        if type(value) is types.FunctionType:
            yield value
        elif issubclass(type(value), type) and not depth:
            yield from _functions_in(dict(vars(value)), 1)


def _had_other_bytecode(module: types.ModuleType, content: bytes) -> bool:
    """The import has left its bytecode, unless it could not write. That also shows changes outside functions."""
    path = getattr(vars(module).get("__spec__"), "cached", None)
    if not path or sys.dont_write_bytecode or not os.access(os.path.dirname(path), os.W_OK):
        return False
    with contextlib.suppress(OSError, ValueError, EOFError):
        cached, code = Path(path).read_bytes(), _compiled(content)
        if cached.startswith(importlib.util.MAGIC_NUMBER):
            return code is None or _outline(marshal.loads(cached[16:])) != _outline(code)
    return False


@functools.lru_cache(256)
def _compiled(content: bytes) -> types.CodeType | None:
    with contextlib.suppress(SyntaxError, ValueError, RecursionError), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return compile(content, "", "exec", dont_inherit=True)
    return None


def _codes_in(code: types.CodeType) -> Iterator[types.CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield constant
            yield from _codes_in(constant)


def _outline(value: object) -> object:
    """Equal for code that differs only in its place and its comments."""
    if isinstance(value, types.CodeType) and "__firstlineno__" in value.co_names:
        # From Python 3.13 on, the body of a class stores the number of its line.
        steps = itertools.pairwise(dis.get_instructions(value))
        return tuple((it.opname, _outline(it.argval)) for it, then in steps if then.argval != "__firstlineno__")
    if isinstance(value, types.CodeType):
        return value.co_code, value.co_names, tuple(map(_outline, value.co_consts))
    return value if isinstance(value, frozenset) else repr(value)
