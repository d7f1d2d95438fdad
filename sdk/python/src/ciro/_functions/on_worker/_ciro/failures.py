"""Describes an exception for the client's `remote_errors.py`, without secrets or paths of this machine."""

from __future__ import annotations

import os
from collections.abc import Callable

from .encoding import is_a

# The fields of built-in exceptions, which are not in their `__dict__`.
FIELDS = "errno strerror filename filename2 name path msg lineno offset text encoding object start end reason".split()
TEXT_MAX = 65536
WITHOUT_TEXT = [
    ("enum", "Enum"),
    ("datetime", "date", "time", "timedelta"),
    ("decimal", "Decimal"),
    ("fractions", "Fraction"),
    ("uuid", "UUID"),
    ("numpy", "number", "bool_"),
]


class Describer:
    def __init__(self, files: str, secrets: list[str], encode: Callable[[object], object]) -> None:
        self._files, self._encode = files, encode
        self._secrets = sorted(filter(None, secrets), key=len, reverse=True)

    def describe(self, error: BaseException) -> object:
        import traceback

        frames = error.__traceback__
        while frames and frames.tb_frame.f_globals.get("__package__") == __package__:
            frames = frames.tb_next
        texts = [traceback.format_exception_only(error), traceback.format_exception(None, error, frames)]
        summary, whole = (self._clean("".join(lines))[-TEXT_MAX:].strip() for lines in texts)
        classes = [f"{kind.__module__}:{kind.__qualname__}" for kind in type(error).__mro__]
        return {"error": [classes, summary, whole, self._state_of(error)]}

    def _state_of(self, error: BaseException) -> object:
        """The arguments and the attributes. One that is no plain value becomes its text."""
        try:
            fields = {name: getattr(error, name, None) for name in FIELDS}
            attributes = {**{name: it for name, it in fields.items() if it is not None}, **vars(error)}
            state = [self._plain(error.args), self._plain({k: v for k, v in attributes.items() if is_plain(v)})]
            return self._encode(state) if len(repr(state)) <= TEXT_MAX else None
        except Exception:
            return None

    def _plain(self, value: object) -> object:
        if value is None or has_no_text(value):
            return value
        if isinstance(value, set | frozenset):
            return set(map(self._plain, value))
        if isinstance(value, bytes):
            return self._clean(value.decode(errors="surrogateescape")).encode(errors="surrogateescape")
        if isinstance(value, dict):
            return {self._plain(key): self._plain(item) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return (list if isinstance(value, list) else tuple)(map(self._plain, value))
        return self._clean(str(value))

    def _clean(self, text: str) -> str:
        for secret in self._secrets:
            text = text.replace(secret, "[secret]")
        return text.replace(self._files + "/", "")


def is_plain(value: object) -> bool:
    kinds = (str, bytes, list, tuple, dict, set, frozenset, os.PathLike)
    return value is None or has_no_text(value) or isinstance(value, kinds)


def has_no_text(value: object) -> bool:
    """Such a value cannot have a secret, and stays as it is."""
    return isinstance(value, int | float | complex) or any(is_a(value, *kinds) for kinds in WITHOUT_TEXT)
