"""Finds the archives with a run's files, and downloads them."""

import contextlib
import tempfile
from pathlib import Path
from typing import IO, Any, NamedTuple

from .._errors import ApiError
from .._results import AsyncResult, Download
from .._transport import Transport
from . import screen
from .run import Run, time_of

# The stages of an attempt at which its archives are made. The result of a large run lacks files.
PERIODIC, RESULT, LAST = 1, 2, 3


class Version(NamedTuple):
    """A greater one has newer files."""

    attempt: int
    stage: int
    # Of a periodic save.
    saved_at: float = 0


class Archive(NamedTuple):
    download: Download
    version: Version
    # Whether a new job can start from it without an upload.
    is_stored: bool
    # False if a file may be half written.
    is_whole: bool = True
    # The files that a periodic save lacks, or has in an earlier version.
    left_out: str = ""


class Archives(NamedTuple):
    # The best comes first. A checkpoint that the run has only started from is not among them.
    newest_first: list[Archive]
    # It has the earlier versions, if the best one is not whole or lacks files.
    earlier: Archive | None
    # The last saves of earlier attempts that no later one has continued.
    of_earlier_attempts: list[Archive]
    # Why newer files than those of the best one are gone.
    loss: str

    def digests(self) -> list[str]:
        return [f"0x{archive.download.sha256}" for archive in self.newest_first]


async def archives_of(transport: Transport, run: Run) -> Archives:
    last_saves = run.job.get("last_saves", [])
    listed = [_of_last_save(transport, run, save) for save in last_saves if save["place"] != "gone"]
    found = [*listed, *_of_failed_save(transport, run)]
    checkpoints = [run.job.get("saved"), *(save["earlier"] for save in last_saves)]
    found += [of_checkpoint(transport, it) for it in checkpoints if it and it["attempt"]]
    gone = [save for save in last_saves if save["place"] == "gone"]
    if run.state == "completed":
        found.append(await _of_result(transport, run, has_all_files=not found and not gone))
    distinct = {archive.download.sha256: archive for archive in reversed(found)}
    newest_first = sorted(distinct.values(), key=lambda archive: archive.version, reverse=True)
    best = newest_first[0].version if newest_first else Version(0, 0)
    losses = [save for save in gone if Version(save["attempt"], LAST) > best]
    loss = f"its last save is gone from {losses[-1]['worker']}, because {losses[-1]['detail']}" if losses else ""
    earlier = _earlier(transport, run, newest_first, has_loss=bool(loss))
    return Archives(newest_first, earlier, [it for it in listed if it.version.attempt < best.attempt], loss)


def _earlier(transport: Transport, run: Run, newest_first: list[Archive], has_loss: bool) -> Archive | None:
    if not newest_first:
        return None
    best, *others = newest_first
    if has_loss and best.version.stage == RESULT:
        return next(iter(others), None)
    for save in run.job.get("last_saves", []):
        if save["attempt"] == best.version.attempt and not best.is_whole and save["earlier"]:
            return of_checkpoint(transport, save["earlier"])
    return None


def _of_last_save(transport: Transport, run: Run, save: dict[str, Any]) -> Archive:
    is_stored = save["place"] == "cluster"
    path = f"/files/{save['sha256']}" if is_stored else f"/jobs/{run.id}/kept?attempt={save['attempt']}"
    download = Download(transport, path, save["sha256"], save["size"])
    return Archive(download, Version(save["attempt"], LAST), is_stored, save["whole"])


def _of_failed_save(transport: Transport, run: Run) -> list[Archive]:
    """Below feature level 9, and for a worker of 0.7.0, the job names a kept save only there."""
    failure = run.job.get("save_failure", {})
    if not (kept := failure.get("kept")):
        return []
    download = Download(transport, f"/jobs/{run.id}/kept", kept["sha256"], kept["size"])
    return [Archive(download, Version(failure["attempt"], LAST), is_stored=False)]


def of_checkpoint(transport: Transport, saved: dict[str, Any]) -> Archive:
    download = Download(transport, f"/files/{saved['sha256']}", saved["sha256"], saved["size"])
    is_last = saved.get("last") or saved.get("final")
    attempt = saved["attempt"]
    version = Version(attempt, LAST) if is_last else Version(attempt, PERIODIC, time_of(saved["saved_at"]))
    return Archive(download, version, is_stored=True, left_out=saved.get("left_out", ""))


async def _of_result(transport: Transport, run: Run, has_all_files: bool) -> Archive:
    answer = await transport.call("GET", f"/jobs/{run.id}/result")
    # They name `job result --saved` for files that the last save has.
    answer.pop("checkpoint_warnings", None)
    version = Version(run.attempt, LAST if has_all_files else RESULT)
    return Archive(AsyncResult(transport, run.id, answer), version, bool(run.job.get("output_stored")))


class Downloads(contextlib.ExitStack):
    """Keeps each archive in a temporary file until it is closed."""

    def __init__(self) -> None:
        super().__init__()
        self._files: dict[str, IO[bytes]] = {}

    async def of(self, download: Download, directory: Path) -> IO[bytes]:
        """The verified bytes, on the disk of `directory`."""
        if download.sha256 not in self._files:
            directory.mkdir(parents=True, exist_ok=True)
            file = self.enter_context(tempfile.TemporaryFile(dir=directory))
            with screen.progress("downloading", download.size) as advance:
                await download._write(file, advance)
            self._files[download.sha256] = file
        self._files[download.sha256].seek(0)
        return self._files[download.sha256]


def why_missing(error: ApiError) -> str:
    """Completes "its files". Empty unless they are no longer there, or their worker does not answer."""
    if error.status in (404, 410):
        return "are gone: neither the cluster nor the worker has them any more"
    return f"cannot be read now: {error.detail}" if error.code in ("output_unreachable", "output_damaged") else ""
