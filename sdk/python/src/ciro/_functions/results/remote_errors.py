"""Rebuilds the exception of a call, as a `RemoteError` that also has the exception's own class.

Invariants

* A name from the answer only chooses among the classes that are imported here already.
* No constructor runs, and no class is chosen whose instances run code by themselves or end a loop silently.
"""

import contextlib
import functools
import linecache
import os
import re
import sys
import types
from collections.abc import Iterator
from typing import Any

from ..._errors import CiroError, RemoteError
from .advice import advice_on
from .origin import Origin

# The ends of calls that are no exceptions.
_CODES = {f"ciro.{code}": code for code in ("crash", "timeout", "python_version")}
# These attributes of a RemoteError win over those of the exception.
_OWN = ("code", "detail", "hint", "job_id", "traceback")
_TEXT_MAX = 65536
_CLASSES_MAX = 32
_FRAME = re.compile(r'^( *(?:\| )?)  File "([^"\n]+)", line (\d{1,9}), (in .*)', re.MULTILINE)


def printable(text: str) -> str:
    """A stranger's text without what could control a terminal."""
    return re.sub("[\\x00-\\x08\\x0b-\\x1f\\x7f-\\x9f\\ud800-\\udfff]", "?", re.sub("\x1b\\[[0-9;]*m", "", text))


def rebuild(
    job_id: str, origin: Origin | None, classes: list[str], summary: str, traceback: str, state: Any = None
) -> RemoteError:
    """`classes` are `module:name`, from the exception's own to the most general. `state` has args and attributes."""
    code, summary = _CODES.get(classes[0], "exception"), printable(summary[:_TEXT_MAX])
    error = next(_instances(classes[:_CLASSES_MAX], origin), None) or RemoteError(code, summary)
    args, attributes = state or ([summary], {})
    error.args = tuple(args)
    for name, value in attributes.items():
        _set_attribute(error, name, value)
    traceback = _FRAME.sub(lambda frame: _at_home(frame, origin), printable(traceback[:_TEXT_MAX]))
    hint = advice_on(code, summary, traceback)
    vars(error).update(code=code, detail=summary, hint=hint, job_id=job_id, traceback=traceback)
    return error


def _instances(classes: list[str], origin: Origin | None) -> Iterator[RemoteError]:
    # The results of version 0.4.0 have no modules.
    for module, _, name in (it.partition(":") if ":" in it else ("builtins", "", it) for it in classes):
        kind = (origin and origin.class_named(module, name)) or _imported(module, name)
        if isinstance(kind, type) and _is_harmless(kind):
            # Some classes cannot be derived from, and some need arguments.
            with contextlib.suppress(TypeError):
                built_in: Any = next(base for base in kind.__mro__ if base.__module__ == "builtins")
                yield built_in.__new__(_remote_class(kind))


def _imported(module: str, name: str) -> object:
    """Reads no attribute, because a module may import others when it is asked for one."""
    found: object = sys.modules.get(module)
    for part in name.split("."):
        found = vars(found).get(part) if issubclass(type(found), type | types.ModuleType) else None
    return found


def _is_harmless(kind: type) -> bool:
    is_misleading = issubclass(kind, StopIteration | StopAsyncIteration | CiroError)
    return issubclass(kind, Exception) and kind is not Exception and not is_misleading and not hasattr(kind, "__del__")


@functools.lru_cache(1024)
def _remote_class(kind: type) -> type[RemoteError]:
    return type("RemoteError", (RemoteError, kind), {"__module__": "ciro", **dict.fromkeys(_OWN, "")})


def _set_attribute(error: RemoteError, name: str, value: object) -> None:
    """Sets a field such as `errno`, or a plain attribute. It replaces no method, and runs no property."""
    known = next((vars(base)[name] for base in type(error).__mro__ if name in vars(base)), None)
    if name.startswith("__"):
        return
    if isinstance(known, types.MemberDescriptorType):
        with contextlib.suppress(AttributeError, TypeError, OverflowError):
            known.__set__(error, value)
    elif not hasattr(known, "__get__"):
        vars(error)[name] = value


def _at_home(frame: re.Match[str], origin: Origin | None) -> str:
    """The worker does not know where a function stands in its script or notebook."""
    if origin is None or frame[2] not in origin.captured.places:
        return frame[0]
    path, lines_before = origin.captured.places[frame[2]]
    number = int(frame[3]) + lines_before
    head = f'{frame[1]}  File "{os.path.basename(path)}", line {number}, {frame[4]}'
    line = linecache.getline(path, number).strip()
    return f"{head}\n{frame[1]}    {line}" if line else head
