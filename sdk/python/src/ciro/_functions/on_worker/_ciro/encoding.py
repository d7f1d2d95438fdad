"""Writes a call's value as JSON and bytes. `decoding.py` of the client reads it."""

from __future__ import annotations

import collections
import functools
import operator
import os
import sys
import types
from collections.abc import Callable, Collection
from typing import IO, Any, NamedTuple

from .own_code import is_own


def is_a(value: object, module: str, *names: str) -> bool:
    """Imports nothing: a value of the class exists only if its module is loaded."""
    return module in sys.modules and isinstance(value, tuple(getattr(sys.modules[module], name) for name in names))


def tag(*parts: object) -> object:
    return {"$": list(parts)}


def zone_of(value: Any) -> str | None:
    return getattr(value.tzinfo, "key", None) or getattr(value.tzinfo, "zone", None)


def parts_of(value: Any) -> tuple[object, dict[str, object]]:
    """The content of an object, as the client's `own_classes.py` takes it, and its other attributes."""
    kind = type(value)
    base = next((it for it in BASES if isinstance(value, it)), None)
    if is_a(value, "enum", "Flag") and is_own(kind) and value.name not in kind.__members__:
        members = [member for member in kind if member in value]
        unnamed = value.value & ~functools.reduce(operator.or_, (it.value for it in members), 0)
        return [*(it.name for it in members), *([unnamed] if unnamed else [])], {}
    if is_a(value, "enum", "Enum"):
        return value.value if base and not is_own(kind) else value.name, {}
    slots = [
        name for above in kind.__mro__ for name, it in vars(above).items() if type(it) is types.MemberDescriptorType
    ]
    attributes = {name: getattr(value, name) for name in slots if not base and hasattr(value, name)}
    attributes |= {name: it for name, it in getattr(value, "__dict__", {}).items() if not name.endswith("__")}
    if hasattr(kind, "__dataclass_fields__"):
        import dataclasses

        fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        return fields, {name: it for name, it in attributes.items() if name not in fields}
    if isinstance(value, collections.OrderedDict):
        return collections.OrderedDict(value), attributes
    if isinstance(value, collections.defaultdict) and value.default_factory in FACTORIES:
        return collections.defaultdict(value.default_factory, value), attributes
    if isinstance(value, collections.deque):
        return collections.deque(value, value.maxlen), attributes
    return (str.__str__(value) if base is str else base(value) if base else None), attributes


def without(what: str, encoded: object) -> object:
    """The value has lost this, so the client raises an error for its call."""
    return tag("without", what, encoded)


def has_name(pandas: Any, frequency: Any) -> bool:
    """The name of a custom calendar lacks its holidays."""
    try:
        return bool(pandas.tseries.frequencies.to_offset(frequency.freqstr) == frequency)
    except ValueError:
        return False


def offset_of(zone: Any) -> str | None:
    """Such as UTC-05:00, for a zone that has one offset."""
    import datetime

    return None if (offset := zone.utcoffset(None)) is None else str(datetime.timezone(offset))


REBUILDERS = ("__reduce__", "__reduce_ex__", "__setstate__")
PLAIN_LIBRARIES = {"datetime", "decimal", "fractions", "uuid", "pandas"}
NAMED_TYPES = {"object", "str", "string", "boolean", "Float32", "Float64"}
NAMED_TYPES |= {f"{sign}Int{bits}" for sign in ("", "U") for bits in (8, 16, 32, 64)}
# A subclass of one of these has such a value as its content.
BASES: tuple[Any, ...] = (tuple, frozenset, str, bytes, int, float, dict, list, set)
FACTORIES = (list, dict, set, tuple, int, float, str, bool, collections.Counter, None)


class Places(NamedTuple):
    """The paths of the job that the client has too."""

    root: str
    writes: Collection[str]
    inputs: Collection[str]


class Encoder:
    """With `keeps_scalars`, a number of NumPy does not become one of Python."""

    def __init__(self, file: IO[bytes], keeps_scalars: bool, places: Places | None = None) -> None:
        self._file, self._keeps_scalars, self._places = file, keeps_scalars, places
        # The absolute paths of the files that were copied.
        self.copied: set[str] = set()

    def encode(self, value: Any) -> object:
        kind = type(value)
        if value is None or kind in (str, float, bool) or (kind is int and value.bit_length() < 8192):
            return value
        if kind is list:
            return [self.encode(item) for item in value]
        if kind is dict and all(type(key) is str and key != "$" for key in value):
            return {key: self.encode(item) for key, item in value.items()}
        for encode in (self._built_in, self._of_numpy, self._of_pandas, self._of_library, self._of_class):
            if (encoded := encode(value)) is not None:
                is_subclass = kind.__module__.partition(".")[0] not in PLAIN_LIBRARIES
                is_plain = not is_subclass or encode not in (self._of_pandas, self._of_library)
                return encoded if is_plain else without(f"the class {kind.__name__}", encoded)
        raise TypeError(
            f"a result cannot contain this {kind.__name__}: return JSON values, bytes, dates, sets, your own classes, "
            "DataFrames, NumPy arrays or a Path, or set pickle_results=True and trusted=True"
        )

    def pickled(self, value: object) -> object:
        from .result_pickler import ResultPickler

        return self._written("pickle", lambda file: ResultPickler(file).dump(value))

    def directory(self, path: str, is_left_out: Callable[[str], bool] = lambda _: False) -> object:
        return tag("directory", os.path.basename(os.path.abspath(path)), self._entries(path, "", is_left_out))

    def _built_in(self, value: Any) -> object:
        kind = type(value)
        if kind is int:
            return tag("int", hex(value))
        if kind is complex:
            return tag("complex", value.real, value.imag)
        if kind is range:
            return tag("range", *map(self.encode, [value.start, value.stop, value.step]))
        if kind is tuple:
            return tag("tuple", self.encode(list(value)))
        if kind in (set, frozenset):
            return tag(kind.__name__, self.encode(sorted(value, key=repr)))
        if kind in (dict, collections.Counter, collections.OrderedDict):
            return tag(kind.__name__, self._pairs(value))
        if kind is collections.defaultdict and value.default_factory in FACTORIES:
            return tag("defaultdict", getattr(value.default_factory, "__name__", None), self._pairs(value))
        if kind is collections.deque:
            return tag("deque", self.encode(list(value)), value.maxlen)
        if kind is types.SimpleNamespace:
            return tag("SimpleNamespace", self._pairs(vars(value)))
        if kind in (bytes, bytearray):
            return self._written(kind.__name__, lambda file: file.write(value))
        return self._path(os.fspath(value)) if isinstance(value, os.PathLike) else None

    def _path(self, path: str) -> object:
        """One below `writes=` has its content too, for a client that writes no files."""
        if not self._places:
            return self._content(path)
        name = os.path.relpath(path, self._places.root)
        is_relative = name == os.path.normpath(path)
        if f"{name}/".startswith(tuple(f"{it}/" for it in self._places.writes)):
            return tag("path", name, is_relative, self._content(path) if os.path.exists(path) else None)
        if name.partition("/")[0] in self._places.inputs:
            return tag("path", name, is_relative, None)
        return self._content(path)

    def _content(self, path: str) -> object:
        return self.directory(path) if os.path.isdir(path) else tag("file", self._copy(path), os.path.basename(path))

    def _pairs(self, value: Any) -> object:
        return [self.encode(list(pair)) for pair in value.items()]

    def _of_numpy(self, value: Any) -> object:
        if not (numpy := sys.modules.get("numpy")):
            return None
        if isinstance(value, numpy.generic) and value.dtype.kind in ("SU" if self._keeps_scalars else "SUbiuf"):
            return self.encode(value.item())
        if isinstance(value, numpy.generic) and value.dtype.kind in "biufcmM":
            return tag("scalar", self.encode(numpy.array([value])))
        # A subclass, such as a masked array, would lose its meaning.
        if type(value) in (numpy.ndarray, numpy.memmap) and not value.dtype.hasobject:
            return self._written("array", lambda file: numpy.save(file, value, allow_pickle=False))
        return None

    def _of_pandas(self, value: Any) -> object:
        if not (pandas := sys.modules.get("pandas")):
            return None
        if isinstance(value, pandas.DataFrame):
            axes = [self.encode(value.index), self.encode(value.columns)]
            return self._with_attrs(value, tag("frame", *axes, [self._column(column) for _, column in value.items()]))
        if isinstance(value, pandas.Series):
            series = tag("series", self.encode(value.index), self.encode(value.name), self._column(value))
            return self._with_attrs(value, series)
        if isinstance(value, pandas.Index):
            names = self.encode(list(value.names))
            # pandas takes a number for a name first.
            unnamed = value.set_names([None] * value.nlevels)
            index = tag("index", names, [self._column(unnamed.get_level_values(it)) for it in range(value.nlevels)])
            if (step := getattr(value, "freq", None)) and not has_name(pandas, step):
                return without("the frequency of an index", index)
            return tag("frequency", index, step.freqstr) if step else index
        if isinstance(value, pandas.Timedelta):
            return tag("duration", self.encode(sys.modules["numpy"].array([value.to_timedelta64()])))
        if isinstance(value, pandas.Timestamp) or value is pandas.NaT:
            return tag("timestamp", value.isoformat(), zone_of(value))
        return tag("na") if value is pandas.NA else None

    def _with_attrs(self, value: Any, table: object) -> object:
        return tag("attrs", table, self._optional(value.attrs)) if value.attrs else table

    def _optional(self, attributes: dict[Any, object]) -> object:
        """Leaves out those that cannot be encoded."""
        pairs, lost = [], []
        for name, value in attributes.items():
            start = self._file.tell()
            try:
                pairs.append([self.encode(name), self.encode(value)])
            except (TypeError, RecursionError):
                self._file.truncate(self._file.seek(start))
                lost.append(str(name))
        return without(f"the attribute {lost[0]}", tag("dict", pairs)) if lost else tag("dict", pairs)

    def _column(self, column: Any) -> object:
        """An array of NumPy, or else a list with the name of its type."""
        dtype, array = column.dtype, column.array
        if is_a(dtype, "numpy", "dtype") and dtype.kind in "biufcmM":
            return ["plain", self.encode(column.to_numpy())]
        if is_a(dtype, "pandas", "CategoricalDtype"):
            return ["category", self.encode(array.codes), self.encode(array.categories), bool(array.ordered)]
        if is_a(dtype, "pandas", "DatetimeTZDtype"):
            zone = zone_of(array) or offset_of(array.tz)
            zoned = ["zoned", self.encode(array.tz_convert(None).to_numpy()), zone or "UTC"]
            return zoned if zone else without("the time zone of a column, which is in UTC", zoned)
        items = ["list", self.encode(list(column)), dtype.name]
        return items if dtype.name in NAMED_TYPES else without(f"the type {dtype.name} of a column", items)

    def _of_library(self, value: Any) -> object:
        if is_a(value, "datetime", "datetime"):
            moment = tag("datetime", value.isoformat(), zone_of(value))
            return without("the fold of a time", moment) if value.fold and not value.tzinfo else moment
        if is_a(value, "datetime", "time") and value.tzinfo and value.utcoffset() is None:
            return without("the zone of a time", tag("time", value.isoformat()))
        if is_a(value, "datetime", "date", "time"):
            return tag("date" if is_a(value, "datetime", "date") else "time", value.isoformat())
        if is_a(value, "datetime", "timedelta"):
            return tag("timedelta", value.days, value.seconds, value.microseconds)
        if is_a(value, "decimal", "Decimal"):
            return tag("decimal", str(value))
        if is_a(value, "fractions", "Fraction"):
            return tag("fraction", self.encode(value.numerator), self.encode(value.denominator))
        return tag("uuid", str(value)) if is_a(value, "uuid", "UUID") else None

    def _of_class(self, value: Any) -> object:
        """The client rebuilds its own classes. Of any other it gets the content."""
        kind, (content, attributes) = type(value), parts_of(value)
        if not is_own(kind) or hasattr(kind, "__del__"):
            name = f"{kind.__module__}.{kind.__qualname__}"
            if content is None:
                return None
            plain = self.encode(content)
            is_equal = isinstance(value, type(content))
            return tag("instead", name, plain) if is_equal else without(f"the class {name}", plain)
        # The state of a library's class may be anywhere.
        is_whole = all(base is object or is_own(base) or base.__module__ in ("abc", "typing") for base in kind.__mro__)
        if content is None and not is_whole:
            return None
        encoded = self.encode(content)
        # Beside its fields, a dataclass may have anything, such as a cached property.
        others = (
            self._optional(attributes)
            if attributes and hasattr(kind, "__dataclass_fields__")
            else self.encode(attributes)
        )
        whole = tag("object", kind.__module__, kind.__qualname__, encoded, others)
        # That of a dataclass with slots only sets the fields.
        rebuilders = (vars(base).get(name) for base in filter(is_own, kind.__mro__) for name in REBUILDERS)
        has_own = any(isinstance(it, types.FunctionType) and is_own(it) for it in rebuilders)
        return without(f"what {kind.__name__} does when it is unpickled", whole) if has_own else whole

    def _entries(self, root: str, below: str, is_left_out: Callable[[str], bool]) -> list[object]:
        """The path, the size and the executable bit of each file. A directory has no size. Links are followed."""
        entries: list[object] = []
        for name in sorted(os.listdir(os.path.join(root, below))):
            path = os.path.join(root, below, name)
            if os.path.isdir(path):
                entries += [[below + name, None, False], *self._entries(root, f"{below}{name}/", is_left_out)]
            elif os.path.isfile(path) and not is_left_out(path):
                entries.append([below + name, self._copy(path), bool(os.stat(path).st_mode & 0o100)])
        return entries

    def _copy(self, path: str | os.PathLike[str]) -> int:
        start = self._file.tell()
        self.copied.add(os.path.abspath(path))
        with open(path, "rb") as file:
            while part := file.read(1 << 20):
                self._file.write(part)
        return self._file.tell() - start

    def _written(self, kind: str, write: Callable[[IO[bytes]], object]) -> object:
        start = self._file.tell()
        write(self._file)
        return tag(kind, self._file.tell() - start)
