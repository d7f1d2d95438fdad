"""Becomes the module `ciro` on a worker, so that a project's modules can make a client and decorate functions there."""

from __future__ import annotations

import contextlib
import functools
from typing import Any, NoReturn


class Client:
    def __init__(self, *_: object, **__: object) -> None:
        pass

    def function(self, function: Any = None, /, **_: object) -> Any:
        if function is None:
            return self.function
        with contextlib.suppress(AttributeError):
            function.with_options = lambda **_: function
        return function

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"a client on a worker has no {name}, because jobs cannot start jobs")


AsyncClient = Client


class CiroError(Exception):
    """Stands for every other name of the package: in `except`, in an annotation, or in an option."""

    def __init__(self, *_: object, **__: object) -> None:
        pass

    def __class_getitem__(cls, _: object) -> type:
        return cls


@functools.cache
def __getattr__(name: str) -> type:
    if name.startswith("_"):
        raise AttributeError(name)
    return type(name, (CiroError,), {})
