"""Reads the result of a group of calls, which `runner.py` describes. A stranger may have written anything.

Invariants

* Nothing is unpickled unless the caller allows it, and no module is imported by a name in the answer. A name can
  only choose among the classes that this client has sent.
* Each byte of the answer is used once, so its size bounds the memory and the disk space.
"""

import json
import linecache
import os
import re
import tarfile
from typing import IO, Any

from .._errors import RemoteError, VerificationError
from .advice import advice_on
from .decoding import Decoder
from .pickling import Sent

# A remote exception is also an instance of the first of these classes that it was one of.
_BUILT_IN: list[type[Exception]] = [
    *(ArithmeticError, AssertionError, AttributeError, ImportError, IndexError, KeyError, LookupError, MemoryError),
    *(ModuleNotFoundError, NameError, NotImplementedError, OverflowError, RuntimeError, TypeError, ValueError),
    *(FileNotFoundError, OSError, PermissionError, ZeroDivisionError),
]
_ERRORS = {kind.__name__: type("RemoteError", (RemoteError, kind), {"__module__": "ciro"}) for kind in _BUILT_IN}
# The ends of calls that are no exceptions.
_CODES = {f"ciro.{code}": code for code in ("crash", "timeout", "python_version")}
# Parsed JSON takes many times the memory of its text.
_JSON_SHARE = 16


def printable(text: str) -> str:
    """A stranger's text without what could control a terminal."""
    return re.sub("[\\x00-\\x08\\x0b-\\x1f\\x7f-\\x9f\\ud800-\\udfff]", "?", re.sub("\x1b\\[[0-9;]*m", "", text))


def too_large(job_id: str, what: str) -> VerificationError:
    hint = "Raise max_result_bytes, lower batch, or return arrays or files in place of long lists."
    return VerificationError("result_too_large", f"the result of job {job_id} has {what}", hint)


def read(
    archive: IO[bytes], job_id: str, calls: int | None, max_bytes: int, may_unpickle: bool, sent: Sent | None = None
) -> list[Any]:
    """The value or the RemoteError of each call. `calls` and `sent` are None for fetched calls. Blocks."""
    try:
        with tarfile.open(fileobj=archive, mode="r:") as tar:
            text = _member(tar, ".ciro-results").read(max_bytes // _JSON_SHARE + 1)
            if len(text) > max_bytes // _JSON_SHARE:
                raise too_large(job_id, f"more than {len(text) - 1} bytes of JSON")
            if (size := tar.getmember(".ciro-bytes").size) > max_bytes:
                raise too_large(job_id, f"{size} bytes")
            results = json.loads(text, object_hook=Decoder(_member(tar, ".ciro-bytes"), may_unpickle, sent).decode)
        if type(results) is not list or len(results) != (calls or len(results) or 1):
            raise ValueError(f"it does not answer {calls} calls")
        return [it["value"] if "value" in it else _error(job_id, sent, *it["error"]) for it in results]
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


def _error(job_id: str, sent: Sent | None, classes: list[str], summary: str, traceback: str) -> RemoteError:
    kind: type[RemoteError] = next((_ERRORS[name] for name in classes if name in _ERRORS), RemoteError)
    code, summary = _CODES.get(classes[0], "exception"), printable(summary[:65536])
    error = kind(code, summary, advice_on(code, summary))
    frames = re.compile(r'^( *(?:\| )?)  File "([^"\n]+)", line (\d{1,9}), (in .*)', re.MULTILINE)
    error.job_id, error.traceback = job_id, frames.sub(lambda it: _at_home(it, sent), printable(traceback[:65536]))
    return error


def _at_home(frame: re.Match[str], sent: Sent | None) -> str:
    """The worker does not know where a function stands in its script or notebook."""
    if sent is None or frame[2] not in sent.places:
        return frame[0]
    path, lines_before = sent.places[frame[2]]
    number = int(frame[3]) + lines_before
    head = f'{frame[1]}  File "{os.path.basename(path)}", line {number}, {frame[4]}'
    line = linecache.getline(path, number).strip()
    return f"{head}\n{frame[1]}    {line}" if line else head
