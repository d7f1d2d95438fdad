"""Pickles a result for `pickle_results`. It is imported only then, because cloudpickle takes its time."""

from __future__ import annotations

import types
from typing import Any

import cloudpickle

from .own_code import is_own


class ResultPickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Names the client's own classes and functions, which may not be importable here. A lambda goes by value."""

    def persistent_id(self, value: object) -> tuple[str, str] | None:
        if isinstance(value, type | types.FunctionType) and is_own(value) and "<" not in value.__qualname__:
            return value.__module__, value.__qualname__
        return None

    def reducer_override(self, value: object) -> Any:
        """A class by value would arrive as another class than the one that the client has sent."""
        is_local_class = isinstance(value, type) and "<" in value.__qualname__
        return NotImplemented if is_local_class else super().reducer_override(value)
