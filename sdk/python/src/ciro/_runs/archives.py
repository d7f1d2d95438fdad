"""Finds the archive with a run's files, and downloads it."""

import contextlib
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import IO, Any, NamedTuple

from .._errors import ApiError
from .._results import AsyncResult, Download
from .._transport import Transport
from . import screen
from .run import Run


class Archive(NamedTuple):
    download: Download
    # Whether a new job can start from it without an upload.
    is_stored: bool
    # The fields of a checkpoint; empty for anything else.
    checkpoint: dict[str, Any]
    # Its worker has kept it, because the cluster could not store it.
    is_kept: bool = False


async def archives_of(transport: Transport, run: Run) -> list[Archive]:
    """The best comes first. A checkpoint that the run has only started from is not among them."""
    found, saved = [], run.job.get("saved") or {}
    if kept := (run.job.get("save_failure") or {}).get("kept"):
        download = Download(transport, f"/jobs/{run.id}/kept", kept["sha256"], kept["size"])
        found.append(Archive(download, False, {}, is_kept=True))
    if saved.get("attempt") and (saved.get("final") or run.state != "completed"):
        download = Download(transport, f"/files/{saved['sha256']}", saved["sha256"], saved["size"])
        found.append(Archive(download, True, saved))
    if run.state == "completed":
        answer = await transport.call("GET", f"/jobs/{run.id}/result")
        # They name `job result --saved` for files that the checkpoint above has.
        answer.pop("checkpoint_warnings", None)
        found.append(Archive(AsyncResult(transport, run.id, answer), bool(run.job.get("output_stored")), {}))
    return found


@contextlib.asynccontextmanager
async def downloaded(archive: Archive, directory: Path) -> AsyncIterator[IO[bytes]]:
    """Yields the verified bytes in a temporary file on the disk of `directory`."""
    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryFile(dir=directory) as file:
        with screen.progress("downloading", archive.download.size) as advance:
            await archive.download._write(file, advance)
        file.seek(0)
        yield file


def is_gone(error: ApiError) -> bool:
    """Whether the bytes are no longer there, or their worker does not answer."""
    return error.status in (404, 410) or error.code in ("output_unreachable", "output_damaged")
