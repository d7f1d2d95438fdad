"""Reads the result of a group of calls, which `runner.py` describes. A stranger may have written anything.

Invariants

* Nothing is unpickled unless the caller allows it, and no module or class is looked up by a name in the answer.
* Each byte of the answer is used once, so its size bounds the memory and the disk space.
"""

import importlib
import io
import json
import linecache
import operator
import pickle
import re
import tarfile
import tempfile
from pathlib import Path
from typing import IO, Any

from .._errors import RemoteError, VerificationError
from .pickling import source_paths

# A remote exception is also an instance of the first of these classes that it was one of.
_BUILT_IN: list[type[Exception]] = [
    *(ArithmeticError, AssertionError, AttributeError, ImportError, IndexError, KeyError, LookupError, MemoryError),
    *(ModuleNotFoundError, NameError, NotImplementedError, OverflowError, RuntimeError, TypeError, ValueError),
    *(FileNotFoundError, OSError, PermissionError, ZeroDivisionError),
]
_ERRORS = {kind.__name__: type("RemoteError", (RemoteError, kind), {"__module__": "ciro"}) for kind in _BUILT_IN}
# Parsed JSON takes many times the memory of its text.
_JSON_SHARE = 16


def printable(text: str) -> str:
    """A stranger's text without what could control a terminal."""
    return re.sub("[\\x00-\\x08\\x0b-\\x1f\\x7f-\\x9f\\ud800-\\udfff]", "?", re.sub("\x1b\\[[0-9;]*m", "", text))


def too_large(job_id: str, what: str) -> VerificationError:
    hint = "Raise max_result_bytes, lower batch, or return arrays or files in place of long lists."
    return VerificationError("result_too_large", f"the result of job {job_id} has {what}", hint)


def read(archive: IO[bytes], job_id: str, calls: int, max_bytes: int, may_unpickle: bool) -> list[Any]:
    """The value or the RemoteError of each call. Blocks."""
    try:
        with tarfile.open(fileobj=archive, mode="r:") as tar:
            text = _member(tar, ".ciro-results").read(max_bytes // _JSON_SHARE + 1)
            if len(text) > max_bytes // _JSON_SHARE:
                raise too_large(job_id, f"more than {len(text) - 1} bytes of JSON")
            results = json.loads(text, object_hook=_Decoder(_member(tar, ".ciro-bytes"), may_unpickle).decode)
        if type(results) is not list or len(results) != calls:
            raise ValueError(f"it does not answer {calls} calls")
        return [result["value"] if "value" in result else _error(job_id, *result["error"]) for result in results]
    except (VerificationError, ImportError):
        raise
    except Exception as error:
        why = printable(repr(error)[:200])
        raise VerificationError("invalid_result", f"the result of job {job_id} is not valid: {why}") from None


def _member(tar: tarfile.TarFile, name: str) -> IO[bytes]:
    entry = tar.getmember(name)
    if not entry.isfile() or entry.issparse() or not (content := tar.extractfile(entry)):
        raise ValueError(f"{name} is no plain file")
    return content


def _error(job_id: str, classes: list[str], summary: str, traceback: str) -> RemoteError:
    kind: type[RemoteError] = next((_ERRORS[name] for name in classes if name in _ERRORS), RemoteError)
    error = kind("exception", printable(summary[:65536]))
    frames = re.compile(r'^  File "([^"\n]+)", line (\d{1,9}), in .*(?=\n(?!    ))', re.MULTILINE)
    error.job_id, error.traceback = job_id, frames.sub(_with_source, printable(traceback[:65536]))
    return error


def _with_source(frame: re.Match[str]) -> str:
    """The worker does not have the source of a script or a notebook."""
    line = linecache.getline(source_paths.get(frame[1]) or "", int(frame[2])).strip()
    return f"{frame[0]}\n    {line}" if line else frame[0]


class _Unpickler(pickle.Unpickler):
    def persistent_load(self, name: Any) -> object:
        return operator.attrgetter(name[1])(importlib.import_module(name[0]))


class _Decoder:
    def __init__(self, file: IO[bytes], may_unpickle: bool) -> None:
        self._file, self._may_unpickle = file, may_unpickle
        self._left, self._files_left = file.seek(0, io.SEEK_END), 10_000
        file.seek(0)

    def decode(self, fields: dict[str, Any]) -> object:
        match fields.get("$"):
            case None:
                return fields
            case ["int", str(digits)]:
                return int(digits, 16)
            case ["tuple", list(items)]:
                return tuple(items)
            case ["dict", list(pairs)]:
                return dict(pairs)
            case ["bytes", int(size)]:
                return self._take(size)
            case ["array", int(size)]:
                from numpy.lib.format import read_array

                return read_array(io.BytesIO(self._take(size)), allow_pickle=False)  # type: ignore[no-untyped-call]
            case ["file", int(size), str(name)] if self._files_left:
                return self._save(self._take(size), name)
            case ["pickle", int(size)] if self._may_unpickle:
                return _Unpickler(io.BytesIO(self._take(size))).load()
        raise ValueError("it has a pickle, an unknown kind of value, or too many files")

    def _take(self, size: int) -> bytes:
        if not 0 <= size <= self._left:
            raise ValueError("bytes are missing")
        self._left -= size
        return self._file.read(size)

    def _save(self, content: bytes, name: str) -> Path:
        self._files_left -= 1
        path = Path(tempfile.mkdtemp(prefix="ciro-"), re.sub(r"[^\w .+-]", "_", name).strip(". ") or "result")
        path.write_bytes(content)
        return path
