"""`--from`: makes the files of an earlier run the checkpoint that a new one starts from."""

import os
import tempfile
from pathlib import Path
from typing import Any

from .. import _tree
from .._errors import ApiError, CiroError
from .._transport import Transport
from .._uploads import Uploads
from . import fetch
from .archives import Archive, archives_of, downloaded, is_gone
from .digests import cache_directory
from .follow import with_last_save
from .on_worker._ciro_run.plan import DATA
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


def warn_of_options(run: Run, gpus: int, shared: list[dict[str, Any]]) -> None:
    """Without its GPU or its data, a program may still succeed."""
    earlier_gpus = (run.job.get("resources") or {}).get("gpus", 0)
    if earlier_gpus > gpus:
        say(f"warning: {run.name} had --gpus {earlier_gpus}, and --from takes over no option")
    earlier_bytes = _data_bytes(run.job["shared"])
    if earlier_bytes > _data_bytes(shared):
        say(f"warning: {run.name} had more data ({size_text(earlier_bytes)}), and --from does not take over --data")


def _data_bytes(shared: list[dict[str, Any]]) -> int:
    return sum(int(item["size"]) for item in shared if item["name"].startswith(DATA))


async def start_from(transport: Transport, run: Run) -> dict[str, Any]:
    """The field `resume_from`. It takes the run's best archive, and else the directory that it was fetched to."""
    run = await with_last_save(transport, run)
    archives = await archives_of(transport, run)
    if not archives and (saved := run.job.get("saved")):
        say(f"{run.name} has saved nothing itself, so this run gets the files that it started from")
        return {"sha256": saved["sha256"], "size": saved["size"]}
    if not archives:
        raise CiroError("no_files", f"{run.name} has saved no files", "Run the command without --from.")
    if not run.has_ended:
        say(f"warning: {run.name} is still running, so this run gets the files of its last save")
    try:
        return await _stored(transport, archives[0])
    except ApiError as error:
        if not is_gone(error):
            raise
    return await _from_directory(transport, run, fetch.usual_directory(run))


async def _stored(transport: Transport, archive: Archive) -> dict[str, Any]:
    file: dict[str, Any] = {"sha256": archive.download.sha256, "size": archive.download.size}
    if archive.is_stored:
        # It asks for one byte, because a checkpoint in parts is no file that could be uploaded.
        (await transport.open(f"/files/{file['sha256']}", headers={"Range": "bytes=0-0"})).close()
        return file
    async with downloaded(archive, cache_directory()) as content:
        return await Uploads(transport).upload_file(os.fdopen(os.dup(content.fileno()), "rb"))


async def _from_directory(transport: Transport, run: Run, directory: Path) -> dict[str, Any]:
    entries = list(fetch.entries_in(directory, run.id))
    if not entries:
        detail = f"the cluster no longer has the files of {run.name}, and they are not in {directory}"
        raise CiroError(
            "no_files", detail, "If you have them elsewhere, copy them into the project, and leave out --from."
        )
    say(f"the cluster no longer has the files of {run.name}, so this run gets those in {directory}")
    cache_directory().mkdir(parents=True, exist_ok=True)
    archive = tempfile.TemporaryFile(dir=cache_directory())
    _tree.pack(entries, archive)
    return await Uploads(transport).upload_file(archive)
