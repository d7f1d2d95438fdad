"""`ciro fetch --code`: gets the code that a run has had, from the shared files of its job.

Invariant: the directory appears whole, and only where nothing is.
"""

import shutil
import tarfile
import tempfile
from pathlib import Path
from typing import IO, Any

from .._errors import ApiError, CiroError
from .._results import Download
from .._transport import Transport
from .archives import Downloads
from .on_worker._ciro_run.plan import CODE, PROJECT
from .run import Run


def items_of(run: Run) -> list[dict[str, Any]]:
    """The archive, and the large files."""
    return [it for it in run.job.get("shared", []) if it["name"].partition("/")[0] == CODE]


async def fetch(transport: Transport, run: Run, directory: Path) -> None:
    if not items_of(run):
        raise CiroError("no_files", f"the cluster does not have the code of {run.name}")
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".ciro-draft-", dir=directory.parent) as name:
        draft = Path(name)
        (draft / PROJECT).mkdir()
        for item in items_of(run):
            with Downloads() as downloads:
                _write(item, await _downloaded(transport, item, downloads, draft), draft)
        if directory.exists():
            directory.rmdir()
        (draft / PROJECT).rename(directory)


async def _downloaded(transport: Transport, item: dict[str, Any], downloads: Downloads, draft: Path) -> IO[bytes]:
    try:
        return await downloads.of(Download(transport, f"/files/{item['sha256']}", item["sha256"], item["size"]), draft)
    except ApiError as error:
        if error.status != 404:
            raise
        raise CiroError("files_gone", "the cluster no longer has the code", "ciro-run.json has its commit.") from None


def _write(item: dict[str, Any], content: IO[bytes], draft: Path) -> None:
    if item["name"] != CODE:
        return _write_file(item["name"].partition("/")[2], content, draft)
    with tarfile.open(fileobj=content, mode="r:") as tar:
        for entry in tar:
            if entry.isfile() and (file := tar.extractfile(entry)):
                _write_file(entry.name, file, draft, is_executable=bool(entry.mode & 0o100))


def _write_file(name: str, content: IO[bytes], draft: Path, is_executable: bool = False) -> None:
    """Without a token, anybody could have submitted a run with that name."""
    path = (draft / name).resolve()
    if not path.is_relative_to(draft.resolve()) or ".git" in name.lower().split("/"):
        raise CiroError("bad_archive", f"the code has the path {name}, which no client sends")
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("xb") as file:
        shutil.copyfileobj(content, file, 1 << 20)
    if is_executable:
        path.chmod(path.stat().st_mode | 0o100)
