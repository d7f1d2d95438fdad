"""Reads the result of a group of calls, which `runner.py` describes. A stranger may have written anything.

Invariants

* Nothing is unpickled unless the caller allows it, and no module is imported by a name in the answer. A name can
  only choose among the classes that this client has sent, or for an exception among those that it has imported.
* Each byte of the answer is used once, so its size bounds the memory and the disk space.
"""

import json
import tarfile
from pathlib import Path
from typing import IO, Any

from ..._errors import RemoteError, VerificationError
from . import notes, remote_errors, written
from .decoding import Decoder
from .origin import Origin
from .remote_errors import printable

# Parsed JSON takes many times the memory of its text.
_JSON_SHARE = 16


def too_large(job_id: str, what: str) -> VerificationError:
    hint = "Raise max_result_bytes, lower batch, or return arrays or files in place of long lists."
    return VerificationError("result_too_large", f"the result of job {job_id} has {what}", hint)


def read(
    archive: IO[bytes], job_id: str, calls: int | None, max_bytes: int, may_unpickle: bool, origin: Origin | None = None
) -> list[Any]:
    """The value or the RemoteError of each call. `calls` and `origin` are None for fetched calls. Blocks."""
    try:
        with tarfile.open(fileobj=archive, mode="r:") as tar:
            if (size := tar.getmember(".ciro-bytes").size) > max_bytes:
                raise too_large(job_id, f"{size} bytes")
            decoder = Decoder(_member(tar, ".ciro-bytes"), may_unpickle, origin, max_bytes)
            results = json.loads(_text(tar, ".ciro-results", job_id, max_bytes), object_hook=decoder.decode)
            if type(results) is not list or len(results) != (calls or len(results) or 1):
                raise ValueError(f"it does not answer {calls} calls")
            outcomes = [
                it["value"] if "value" in it else remote_errors.rebuild(job_id, origin, *it["error"]) for it in results
            ]
            if origin and ".ciro-files" in tar.getnames():
                files = json.loads(_text(tar, ".ciro-files", job_id, max_bytes), object_hook=decoder.decode)
                _take_files(job_id, _for_outcomes(origin, outcomes), **files)
        return outcomes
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


def _text(tar: tarfile.TarFile, name: str, job_id: str, max_bytes: int) -> bytes:
    text = _member(tar, name).read(max_bytes // _JSON_SHARE + 1)
    if len(text) > max_bytes // _JSON_SHARE:
        raise too_large(job_id, f"more than {len(text) - 1} bytes of JSON")
    return text


def _for_outcomes(origin: Origin, outcomes: list[Any]) -> Origin:
    """A repeat repairs no file of a job whose calls have all succeeded."""
    is_whole = not any(isinstance(it, RemoteError) for it in outcomes)
    return origin._replace(taking=written.Taking.ALL) if is_whole and origin.taking is written.Taking.NEW else origin


def _take_files(job_id: str, origin: Origin, /, copies: list[Any], **others: Any) -> None:
    """`copies` are those of the directories that the function may write."""
    notes.warn(origin, others)
    openings = written.Openings(set(others.get("appended", ())), set(others.get("unseen", ())))
    writer, writers = written.Writer(job_id, origin.repeat), {} if origin.writers is None else origin.writers
    for copy, directory in zip(copies, origin.writes, strict=True):
        if not isinstance(copy, Path) or not copy.is_dir():
            raise ValueError(f"it has no copy of {directory}")
        try:
            moved = written.move(copy, directory, openings, origin.taking, writer, writers)
        except OSError as error:
            detail = f"the files of job {job_id} cannot be written here: {printable(str(error)[:300])}"
            raise VerificationError("not_written", detail, "Fix that, and read the result again.") from None
        for path in moved.kept:
            text = f"{printable(str(path))} is not replaced by the file of a job whose failed calls were repeated"
            origin.warned.once("repaired", f"{text}, and neither are others: delete a file to get that job's version")
        for path in moved.saved:
            text = (
                "a program or library of the function has replaced files that exist here, and may have meant to append"
            )
            origin.warned.once("saved", f"{text}. The earlier ones are kept, such as {printable(str(path))}")
        for path in moved.renamed:
            text = f"the function has appended to a file that exists here, and its part is in {printable(str(path))}"
            origin.warned.once("appended", f"{text}: let each call write its own file")
