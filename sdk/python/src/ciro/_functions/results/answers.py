"""Reads the result of a group of calls, which `runner.py` describes. A stranger may have written anything.

Invariants

* Nothing is unpickled unless the caller allows it, and no module is imported by a name in the answer. A name can
  only choose among the classes that this client has sent, or for an exception among those that it has imported.
* Each byte of the answer is used once, so its size bounds the memory and the disk space.
* A call that is known to differ from a local one has an error. If it has missed an input, its files are not written.
"""

import json
import re
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from ..._errors import OR_RUN, CiroError, RemoteError, VerificationError
from . import notes, remote_errors, written
from .advice import MODELS
from .decoding import Decoder
from .notes import Difference
from .origin import Origin
from .remote_errors import printable

# Parsed JSON takes many times the memory of its text.
_JSON_SHARE = 16
_SEPARATOR = re.compile(r"\s*,?\s*")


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
            text = _text(tar, ".ciro-results", job_id, max_bytes).decode()
            outcomes = [_outcome(job_id, origin, result, decoder) for result in _results_in(text, decoder)]
            if len(outcomes) != (calls or len(outcomes) or 1):
                raise ValueError(f"it does not answer {calls} calls")
            if origin and ".ciro-files" in tar.getnames():
                files = json.loads(_text(tar, ".ciro-files", job_id, max_bytes), object_hook=decoder.decode)
                return _with_files(job_id, origin, outcomes, **files)
        return outcomes
    except (VerificationError, ImportError):
        raise
    except Exception as error:
        why = printable(repr(error)[:200])
        raise VerificationError("invalid_result", f"the result of job {job_id} is not valid: {why}") from None


def _results_in(text: str, decoder: Decoder) -> Iterator[Any]:
    """Decodes the items of the list one by one, so that the decoder's losses are those of one call."""
    parser, text, at = json.JSONDecoder(object_hook=decoder.decode), text.strip(), 1
    if text[:1] + text[-1:] != "[]":
        raise ValueError("it has no list of results")
    while (at := _SEPARATOR.match(text, at).end()) < len(text) - 1:  # type: ignore[union-attr]
        decoder.losses.clear()
        result, at = parser.raw_decode(text, at)
        yield result


def _outcome(job_id: str, origin: Origin | None, result: Any, decoder: Decoder) -> object:
    if "value" not in result:
        return remote_errors.rebuild(job_id, origin, *result["error"])
    if not origin or not decoder.losses:
        return result["value"]
    detail = f"the result would arrive without {', '.join(dict.fromkeys(decoder.losses))[:500]}"
    fix = "Return plain values, or set pickle_results=True and trusted=True."
    return CiroError("result_differs", detail, f"{fix} list(client.calls(client.job({job_id!r}))) has it as it is.")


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


def _with_files(job_id: str, origin: Origin, outcomes: list[Any], /, copies: list[Any], **noted: Any) -> list[Any]:
    """Writes the job's files, and returns its outcomes. A note does not say which call it is about, so all fail."""
    if noted.get("has_downloaded"):
        origin.warned.once("download", f"the function downloads a model again in each new process. {MODELS}")
    missed = list(notes.missed(origin, noted))
    taking = origin._replace(taking=written.Taking.NONE) if missed else _for_outcomes(origin, outcomes)
    differences = [*missed, *notes.lost(origin, noted), *_take_files(job_id, taking, copies, noted)]
    if not differences:
        return outcomes
    # A call that has failed by itself may not have got as far as removing its files.
    is_kept = [not missed and isinstance(it, RemoteError) for it in outcomes]
    return [it if kept else _error_of(job_id, differences, it) for it, kept in zip(outcomes, is_kept, strict=True)]


def _error_of(job_id: str, differences: list[Difference], outcome: object) -> RemoteError:
    detail = printable("\n".join(f"the function {it.what}" for it in differences))
    fixes = [*dict.fromkeys(it.fix for it in differences), OR_RUN]
    error = RemoteError("differs", detail, printable("\n".join(fixes)))
    error.job_id, error.traceback = job_id, detail
    error.__cause__ = outcome if isinstance(outcome, RemoteError) else None
    return error


def _take_files(job_id: str, origin: Origin, copies: list[Any], noted: dict[str, Any]) -> Iterator[Difference]:
    """`copies` are those of the directories that the function may write."""
    openings = written.Openings(set(noted.get("appended", ())), set(noted.get("unseen", ())))
    writer = written.Writer(job_id, origin.repeat, origin.called_at)
    writers = {} if origin.writers is None else origin.writers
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
        own_files = "Let each call write its own file, named by its arguments and not by its process."
        for path in moved.renamed[:1]:
            yield Difference(f"has appended to a file that exists here, and its part is in {path}", own_files)
        for path in moved.contested[:1]:
            yield Difference(f"has written {path} in two jobs, with different content", own_files)
