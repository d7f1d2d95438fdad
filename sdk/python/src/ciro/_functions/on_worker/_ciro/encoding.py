"""Writes a call's value as JSON and bytes. `decoding.py` of the client reads it."""

from __future__ import annotations

import os
import pickle
import sys
from collections.abc import Callable
from typing import IO, Any


class ResultPickler(pickle.Pickler):
    """Names the client's own classes, which may not be importable here."""

    def persistent_id(self, value: object) -> tuple[str, str] | None:
        if isinstance(value, type) and is_own(value) and "<locals>" not in value.__qualname__:
            return value.__module__, value.__qualname__
        return None


def is_own(kind: type) -> bool:
    """Whether the class is of the client's script or project, and not of a library."""
    module = sys.modules.get(kind.__module__)
    return (
        module is None or module.__name__ == "__main__" or "/.ciro-modules/" in (getattr(module, "__file__", "") or "")
    )


def is_a(value: object, module: str, *names: str) -> bool:
    """Imports nothing: a value of the class exists only if its module is loaded."""
    return module in sys.modules and isinstance(value, tuple(getattr(sys.modules[module], name) for name in names))


def tag(*parts: object) -> object:
    return {"$": list(parts)}


def zone_of(value: Any) -> str | None:
    return getattr(value.tzinfo, "key", None) or getattr(value.tzinfo, "zone", None)


class Encoder:
    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def encode(self, value: Any) -> object:
        if value is None or isinstance(value, str | float) or (isinstance(value, int) and value.bit_length() < 8192):
            return value
        if isinstance(value, list):
            return [self.encode(item) for item in value]
        if isinstance(value, dict) and all(type(key) is str and key != "$" for key in value):
            return {key: self.encode(item) for key, item in value.items()}
        for encode in (self._built_in, self._of_numpy, self._of_pandas, self._of_library, self._of_class):
            if (encoded := encode(value)) is not None:
                return encoded
        raise TypeError(
            f"a result cannot contain this {type(value).__name__}: return JSON values, bytes, dates, sets, "
            "dataclasses, DataFrames, NumPy arrays or a Path, or set pickle_results=True and trusted=True"
        )

    def pickled(self, value: object) -> object:
        return self._written("pickle", lambda file: ResultPickler(file).dump(value))

    def _built_in(self, value: Any) -> object:
        if isinstance(value, int):
            return tag("int", hex(value))
        if isinstance(value, complex):
            return tag("complex", value.real, value.imag)
        if isinstance(value, tuple):
            return tag("tuple", self.encode(list(value)))
        if isinstance(value, set | frozenset):
            return tag("set" if isinstance(value, set) else "frozenset", self.encode(sorted(value, key=repr)))
        if isinstance(value, dict):
            return tag("dict", [self.encode(list(pair)) for pair in value.items()])
        if isinstance(value, bytes | bytearray):
            return self._written("bytes", lambda file: file.write(value))
        if isinstance(value, os.PathLike) and os.path.isdir(value):
            return tag("directory", os.path.basename(os.path.abspath(value)), self._entries(os.fspath(value)))
        if isinstance(value, os.PathLike):
            return tag("file", self._copy(value), os.path.basename(value))
        return None

    def _of_numpy(self, value: Any) -> object:
        numpy = sys.modules.get("numpy")
        if numpy and isinstance(value, numpy.generic) and value.dtype.kind in "biuf":
            return self.encode(value.item())
        if numpy and isinstance(value, numpy.generic) and value.dtype.kind in "cmM":
            return tag("scalar", self.encode(numpy.array([value])))
        # A subclass, such as a masked array, would lose its meaning.
        if numpy and type(value) in (numpy.ndarray, numpy.memmap) and not value.dtype.hasobject:
            return self._written("array", lambda file: numpy.save(file, value, allow_pickle=False))
        return None

    def _of_pandas(self, value: Any) -> object:
        if not (pandas := sys.modules.get("pandas")):
            return None
        if isinstance(value, pandas.DataFrame):
            axes = [self.encode(value.index), self.encode(value.columns)]
            return tag("frame", *axes, [self._column(column) for _, column in value.items()])
        if isinstance(value, pandas.Series):
            return tag("series", self.encode(value.index), self.encode(value.name), self._column(value))
        if isinstance(value, pandas.Index):
            names = self.encode(list(value.names))
            return tag("index", names, [self._column(value.get_level_values(it)) for it in range(value.nlevels)])
        if isinstance(value, pandas.Timestamp) or value is pandas.NaT:
            return tag("timestamp", value.isoformat(), zone_of(value))
        return tag("na") if value is pandas.NA else None

    def _column(self, column: Any) -> object:
        """An array of NumPy, or else a list with the name of its type."""
        dtype, array = column.dtype, column.array
        if is_a(dtype, "numpy", "dtype") and dtype.kind in "biufcmM":
            return ["plain", self.encode(column.to_numpy())]
        if is_a(dtype, "pandas", "CategoricalDtype"):
            return ["category", self.encode(array.codes), self.encode(array.categories), bool(array.ordered)]
        if is_a(dtype, "pandas", "DatetimeTZDtype"):
            return ["zoned", self.encode(array.tz_convert(None).to_numpy()), zone_of(array) or str(array.tz)]
        return ["list", self.encode(list(column)), dtype.name]

    def _of_library(self, value: Any) -> object:
        if is_a(value, "datetime", "datetime"):
            return tag("datetime", value.isoformat(), zone_of(value))
        if is_a(value, "datetime", "date", "time"):
            return tag("date" if is_a(value, "datetime", "date") else "time", value.isoformat())
        if is_a(value, "datetime", "timedelta"):
            return tag("timedelta", value.days, value.seconds, value.microseconds)
        if is_a(value, "decimal", "Decimal"):
            return tag("decimal", str(value))
        return tag("uuid", str(value)) if is_a(value, "uuid", "UUID") else None

    def _of_class(self, value: Any) -> object:
        kind = type(value)
        if is_a(value, "enum", "Enum"):
            content = value.name
        elif hasattr(kind, "__dataclass_fields__"):
            import dataclasses

            content = self.encode({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
        else:
            return None
        return tag("object", kind.__module__, kind.__qualname__, content) if is_own(kind) else content

    def _entries(self, root: str, below: str = "") -> list[object]:
        """The path, the size and the executable bit of each file. A directory has no size. Links are followed."""
        entries: list[object] = []
        for name in sorted(os.listdir(os.path.join(root, below))):
            path = os.path.join(root, below, name)
            if os.path.isdir(path):
                entries += [[below + name, None, False], *self._entries(root, f"{below}{name}/")]
            elif os.path.isfile(path):
                entries.append([below + name, self._copy(path), bool(os.stat(path).st_mode & 0o100)])
        return entries

    def _copy(self, path: str | os.PathLike[str]) -> int:
        start = self._file.tell()
        with open(path, "rb") as file:
            while part := file.read(1 << 20):
                self._file.write(part)
        return self._file.tell() - start

    def _written(self, kind: str, write: Callable[[IO[bytes]], object]) -> object:
        start = self._file.tell()
        write(self._file)
        return tag(kind, self._file.tell() - start)
