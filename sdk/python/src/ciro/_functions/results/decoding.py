"""Turns the JSON and the bytes of an answer into values. `on_worker/_ciro/encoding.py` writes them.

It keeps the invariants of `answers.py`. No name in the answer reaches a library unless it is on a list here, and a file
is written only below a new temporary directory.
"""

import collections
import datetime
import decimal
import fractions
import functools
import importlib
import io
import operator
import os
import pickle
import re
import shutil
import tempfile
import types
import uuid
import zoneinfo
from collections.abc import Callable
from pathlib import Path, PurePosixPath
from typing import IO, Any

from ..._errors import VerificationError
from . import own_classes
from .origin import Origin
from .remote_errors import printable
from .written import Taking

# A result may have so many files, or one for each block of the bytes that it may have.
_FILES_LEAST = 10_000
_BLOCK_BYTES = 4096
_FROM_TEXT: dict[str, Callable[[str], object]] = {
    "int": lambda digits: int(digits, 16),
    "date": datetime.date.fromisoformat,
    "time": datetime.time.fromisoformat,
    "decimal": decimal.Decimal,
    "uuid": uuid.UUID,
}
_FROM_LIST: dict[str, Callable[[Any], object]] = {
    "tuple": tuple,
    "set": set,
    "frozenset": frozenset,
    "dict": dict,
    "Counter": lambda pairs: collections.Counter(dict(pairs)),
    "OrderedDict": collections.OrderedDict,
    "SimpleNamespace": lambda pairs: types.SimpleNamespace(**dict(pairs)),
}
_FACTORIES = {it.__name__: it for it in (list, dict, set, tuple, int, float, str, bool, collections.Counter)}
_COLUMN_TYPES = re.compile("str|string|boolean|U?Int(8|16|32|64)|Float(32|64)")


class _Unpickler(pickle.Unpickler):
    def persistent_load(self, name: Any) -> object:
        return operator.attrgetter(name[1])(importlib.import_module(name[0]))


class Decoder:
    """Without `origin`, no class is known: a dataclass becomes a dict, and a member of an enum its name."""

    def __init__(self, file: IO[bytes], may_unpickle: bool, origin: Origin | None, max_bytes: int) -> None:
        self._file, self._may_unpickle, self._origin = file, may_unpickle, origin
        self._left, self._files_left = file.seek(0, io.SEEK_END), max(_FILES_LEAST, max_bytes // _BLOCK_BYTES)
        file.seek(0)
        # What the values have lost on their way. The caller empties it.
        self.losses: list[str] = []
        self._temporary: set[Path] = set()

    def decode(self, fields: dict[str, Any]) -> object:
        match fields.get("$"):
            case None:
                return fields
            case [str(kind), str(text)] if kind in _FROM_TEXT:
                return _FROM_TEXT[kind](text)
            case [str(kind), list(items)] if kind in _FROM_LIST:
                return _FROM_LIST[kind](items)
            case ["complex", float(real), float(imaginary)]:
                return complex(real, imaginary)
            case ["datetime", str(text), zone]:
                moment = datetime.datetime.fromisoformat(text)
                return moment.astimezone(_zone(zone)) if _zone(zone) else moment
            case ["timedelta", int(days), int(seconds), int(microseconds)]:
                return datetime.timedelta(days, seconds, microseconds)
            case ["bytes", int(size)]:
                return self._take(size)
            case ["bytearray", int(size)]:
                return bytearray(self._take(size))
            case ["defaultdict", str() | None as factory, list(pairs)]:
                return collections.defaultdict(factory and _FACTORIES[factory], pairs)  # type: ignore[arg-type]
            case ["deque", list(items), int() | None as most]:
                return collections.deque(items, most)
            case ["fraction", int(numerator), int(denominator)] if max(abs(numerator), denominator) < 1 << 65536:
                return fractions.Fraction(numerator, denominator)
            case ["range", int(start), int(stop), int(step)]:
                return range(start, stop, step)
            case ["instead", str(name), content]:
                return self._instead(name, content)
            case ["without", str(what), content]:
                return self._without(what, content)
            case ["array", int(size)]:
                from numpy.lib.format import read_array

                return read_array(io.BytesIO(self._take(size)), allow_pickle=False)
            case ["scalar", array]:
                return _plain(array)[0]
            case ["file", int(size), str(name)]:
                return self._save(self._new_path(name), size, False)
            case ["directory", str(name), list(entries)]:
                return self._directory(self._new_path(name), entries)
            case ["path", str(name), bool(is_relative), Path() | None as copy]:
                return self._local_path(name, is_relative, copy)
            case ["object", str(module), str(name), content, dict(attributes)]:
                return self._object(module, name, content, attributes)
            case ["object", str(module), str(name), dict() | str() as content] if self._origin is None:
                return content
            case ["pickle", int(size)] if self._may_unpickle:
                return _Unpickler(io.BytesIO(self._take(size))).load()
            case ["frame" | "series" | "index" | "timestamp" | "na" | "frequency" | "duration" | "attrs", *_] as parts:
                return _of_pandas(importlib.import_module("pandas"), parts)
        raise ValueError("it has a pickle, or an unknown kind of value")

    def _take(self, size: int) -> bytes:
        if not 0 <= size <= self._left:
            raise ValueError("bytes are missing")
        self._left -= size
        return self._file.read(size)

    def _count_file(self) -> None:
        self._files_left -= 1
        if self._files_left < 0:
            hint = f"Raise max_result_bytes, which allows a file for each {_BLOCK_BYTES} bytes, and read it again."
            raise VerificationError("result_too_large", "the result has too many files", hint)

    def _new_path(self, name: str) -> Path:
        self._count_file()
        self._temporary.add(directory := Path(tempfile.mkdtemp(prefix="ciro-")))
        return Path(directory, re.sub(r"[^\w .+-]", "_", name).strip(". ") or "result")

    def _save(self, path: Path, size: int, is_executable: bool) -> Path:
        content = self._take(size)
        with path.open("xb") as file:
            file.write(content)
        path.chmod(path.stat().st_mode | 0o100 * bool(is_executable))
        return path

    def _directory(self, root: Path, entries: list[Any]) -> Path:
        root.mkdir()
        for name, size, is_executable in entries:
            self._count_file()
            path = root / name
            if ".." in Path(name).parts or not path.is_relative_to(root):
                raise ValueError("a name leads out of its directory")
            if os.path.lexists(path):
                hint = "This disk ignores the case of names. Return an archive, as from shutil.make_archive."
                raise VerificationError(
                    "name_taken", f"the result has {printable(name[:200])} twice for this disk", hint
                )
            if size is None:
                path.mkdir()
            else:
                self._save(path, size, is_executable)
        return root

    def _local_path(self, name: str, is_relative: bool, copy: Path | None) -> Path:
        """A worker can name only what it was sent, or may write. Its copy serves if its files are not written here."""
        origin, parts = self._origin, PurePosixPath(name).parts
        if not parts or ".." in parts or Path(name).anchor or "\\" in name:
            raise ValueError("a path leads out of the working directory")
        if origin is None or origin.taking is Taking.NONE:
            return copy or Path(name)
        is_sent = {".", parts[0]} & {it.partition("/")[0] for it in origin.sent_names}
        if not is_sent and not any(map((origin.directory / name).is_relative_to, origin.writes)):
            raise ValueError("it has a path that is neither sent nor written")
        if copy and copy.parent in self._temporary:
            self._temporary.remove(copy.parent)
            shutil.rmtree(copy.parent)
        return Path(name) if is_relative else origin.directory / name

    def _object(self, module: str, name: str, content: Any, attributes: dict[str, Any]) -> object:
        """A class that only the worker has made or imported is not rebuilt."""
        plain = attributes if content is None else content
        if self._origin is None:
            return plain
        kind = self._origin.class_named(module, name)
        if kind is None and (self._origin.modules.has(module) or "<locals>" in name):
            return self._without(f"the class {module}.{name}", plain)
        if kind is None or not self._origin.is_own(kind):
            raise ValueError("it names a class that this client has not sent")
        return own_classes.rebuild(kind, content, attributes)

    def _without(self, what: str, content: object) -> object:
        self.losses.append(printable(what[:100]))
        return content

    def _instead(self, name: str, content: object) -> object:
        if self._origin:
            name, plain = printable(name[:100]), type(content).__name__
            self._origin.warned.once(name, f"the function has returned a {name}, which arrives as a plain {plain}")
        return content


@functools.cache
def _zones() -> set[str]:
    return zoneinfo.available_timezones()


def _zone(name: str | None) -> datetime.tzinfo | None:
    if offset := re.fullmatch(r"UTC([+-]\d\d:\d\d)?", name or ""):
        return datetime.time.fromisoformat(f"00:00{offset[1] or '+00:00'}").tzinfo
    return zoneinfo.ZoneInfo(name) if name and name in _zones() else None


def _plain(array: Any) -> Any:
    """An array of numbers or times. With items of no size, a few bytes could stand for any number of rows."""
    if array.ndim != 1 or array.dtype.kind not in "biufcmM":
        raise ValueError("a column is no array of numbers")
    return array


def _of_pandas(pandas: Any, parts: list[Any]) -> object:
    match parts:
        case ["frame", pandas.Index() as index, pandas.Index() as names, list(columns)]:
            series = {place: _column(pandas, column, len(index)) for place, column in enumerate(columns)}
            return pandas.DataFrame(series, pandas.RangeIndex(len(index))).set_axis(index).set_axis(names, axis=1)
        case ["series", pandas.Index() as index, name, column]:
            series = _column(pandas, column, len(index))
            return pandas.Series(series, name=name).set_axis(index)
        case ["index", [name], [column]]:
            level = _column(pandas, column, None)
            return pandas.Index(level, level.dtype, name=name)
        case ["index", list(names), list(columns)]:
            return pandas.MultiIndex.from_arrays([_column(pandas, it, None) for it in columns], names=names)
        case ["timestamp", str(text), zone] if len(text) < 64:
            return pandas.Timestamp(text).tz_convert(_zone(zone)) if _zone(zone) else pandas.Timestamp(text)
        case ["frequency", pandas.DatetimeIndex() | pandas.TimedeltaIndex() as index, str(name)] if len(name) < 32:
            return type(index)(index, freq=name)
        case ["duration", array]:
            return pandas.Timedelta(_plain(array)[0])
        case ["attrs", pandas.DataFrame() | pandas.Series() as table, dict(attrs)]:
            table.attrs = attrs
            return table
        case ["na"]:
            return pandas.NA
    raise ValueError("it has a damaged table")


def _column(pandas: Any, column: Any, rows: int | None) -> Any:
    """A column must have all rows itself: pandas would fill it up, with memory that no bytes of the answer bound."""
    match column:
        case ["plain", array]:
            series = pandas.Series(_plain(array))
        case ["category", codes, pandas.Index() as categories, bool(is_ordered)]:
            series = pandas.Series(pandas.Categorical.from_codes(_plain(codes), categories, is_ordered))
        case ["zoned", array, str(zone)]:
            series = pandas.Series(_plain(array)).dt.tz_localize("UTC").dt.tz_convert(_zone(zone) or "UTC")
        case ["list", list(items), str(kind)]:
            series = pandas.Series(items, dtype=kind if _COLUMN_TYPES.fullmatch(kind) else object)
        case _:
            raise ValueError("it has a damaged column")
    if rows not in (None, len(series)):
        raise ValueError("a column lacks rows")
    return series
