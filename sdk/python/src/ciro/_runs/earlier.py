"""`--from`: makes the files of an earlier run the checkpoint that a new one starts from.

The cluster does that itself for a run that has not ended, once it has completed.
"""

import os
import posixpath
import tempfile
from typing import Any

from .. import _tree
from .._errors import ApiError, CiroError
from .._own_files import cache_directory
from .._transport import Transport
from .._uploads import Uploads
from . import ages
from .archives import LAST, Archive, Downloads, archives_of, of_checkpoint, why_missing
from .directory import directory_for, entries_in
from .follow import with_last_save
from .on_worker._ciro_run.plan import DATA
from .outcome import advice_to_repeat
from .run import Run
from .screen import say, size_text


def check_trust(run: Run) -> None:
    """For a run on trusted workers, which may have secrets and private data."""
    if run.attempt and not run.job["worker_trusted"]:
        detail = (
            f"a stranger's worker has written the files of {run.name}, and they may have code that a run would load"
        )
        hint = "Fetch them, copy those that you trust into the project, and leave out --from."
        raise CiroError("untrusted_files", detail, hint)


def check_gpus(run: Run) -> None:
    """For a run without `--gpus`, whose program may succeed on the CPU."""
    if gpus := (run.job.get("resources") or {}).get("gpus", 0):
        detail = f"{run.name} had --gpus {gpus}, and --from takes over its options only for the same command"
        raise CiroError("usage", detail, f"Add --gpus {gpus}, or --gpus 0 to continue without one.")


def check_data(run: Run, shared: list[dict[str, Any]]) -> None:
    """Without a part of its data, a program may still succeed."""
    earlier_bytes = _data_bytes(run.job["shared"])
    if earlier_bytes > _data_bytes(shared):
        detail = f"{run.name} had more data ({size_text(earlier_bytes)}), and its options were not taken over"
        raise CiroError("usage", detail, "Repeat its --data, or add --less-data to continue with what is left.")


def _data_bytes(shared: list[dict[str, Any]]) -> int:
    return sum(int(item["size"]) for item in shared if item["name"].startswith(DATA))


async def archive_of(transport: Transport, run: Run) -> Archive | None:
    """For a run that has ended: the newest whole one, if there is any. None if the cluster no longer has it."""
    run = await with_last_save(transport, run)
    archives = await archives_of(transport, run)
    if run.job.get("files_removed") or archives.loss:
        return None
    if not archives.newest_first and (saved := run.job.get("saved")):
        say(f"{run.name} has saved nothing itself, so this run gets the files that it started from")
        return of_checkpoint(transport, saved)
    if not archives.newest_first:
        hint = advice_to_repeat(run) or "Run the command without --from."
        raise CiroError("no_files", f"{run.name} has saved no files", hint)
    best = archives.newest_first[0]
    if _takes_newest(run) and best.version.stage == LAST:
        return best
    if archives.earlier:
        say(f"the newest files of {run.name} may be half written, so this run gets those of its last whole save")
    elif not best.is_whole:
        say(f"warning: {run.name} has no whole save, and a file that it was writing at its end may be incomplete")
    return archives.earlier or best


def _takes_newest(run: Run) -> bool:
    """If one of several commands has failed, the others may have completed."""
    return run.state == "completed" or (len(run.parts()) > 1 and run.error_code() == "exit_code")


async def start_from(transport: Transport, run: Run, archive: Archive | None) -> dict[str, Any]:
    """The field `resume_from`. It takes the archive, and else the directories that the run was fetched to."""
    try:
        if archive:
            return await _stored(transport, archive)
    except ApiError as error:
        if not why_missing(error):
            raise
    return await _from_directories(transport, run)


async def _stored(transport: Transport, archive: Archive) -> dict[str, Any]:
    file: dict[str, Any] = {"sha256": archive.download.sha256, "size": archive.download.size}
    if archive.is_stored:
        # It asks for one byte, because a checkpoint in parts is no file that could be uploaded.
        (await transport.open(f"/files/{file['sha256']}", headers={"Range": "bytes=0-0"})).close()
        return file
    with Downloads() as downloads:
        content = await downloads.of(archive.download, cache_directory())
        return await Uploads(transport).upload_file(os.fdopen(os.dup(content.fileno()), "rb"))


async def _from_directories(transport: Transport, run: Run) -> dict[str, Any]:
    entries = []
    for part in run.parts():
        directory = directory_for(part)
        if not (found := entries_in(directory, part.id(), _takes_newest(run))):
            detail = f"the files of {run.name} are gone from the cluster, and they are not in {directory}"
            hint = "If you have them elsewhere, copy them into the project, and leave out --from."
            raise CiroError("no_files", detail, hint)
        say(f"the cluster no longer has the files of {run.name}, so this run gets those in {directory}")
        entries += [(posixpath.join(part.directory_in_archive(), name), path) for name, path in found]
    cache_directory().mkdir(parents=True, exist_ok=True)
    archive = tempfile.TemporaryFile(dir=cache_directory())
    _tree.pack(entries, archive)
    archive.write(ages.encode(entries))
    return await Uploads(transport).upload_file(archive)
