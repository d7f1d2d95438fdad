"""The result of a completed job.

Invariants

* A result exists only with its worker's signature of the job, the attempt and the output's digest.
* An output is returned, or gets its name on disk, only if it has that digest.
"""

import asyncio
import base64
import contextlib
import hashlib
import io
import os
import shutil
import tarfile
import tempfile
import uuid
import warnings
from collections.abc import Callable, Mapping
from pathlib import Path, PurePosixPath
from typing import IO, Any

from ._errors import Unreachable, VerificationError
from ._identity import has_signed
from ._transport import BROKEN, Retries, Transport, log


class ResultFields:
    """The fields that both kinds of results have."""

    job_id: str
    attempt: int
    worker_id: str
    sha256: str
    size: int
    duration_ms: int

    def __repr__(self) -> str:
        return f"<result of job {self.job_id}, {self.size} bytes>"


class Download:
    """Bytes with a known digest, which a node serves at `path` unless they are `inline`."""

    def __init__(self, transport: Transport, path: str, sha256: str, size: int, inline: bytes | None = None) -> None:
        self._transport, self._path, self._inline = transport, path, inline
        self.sha256, self.size = sha256.removeprefix("0x"), size

    async def read(self) -> bytes:
        """The whole output, in memory."""
        output = io.BytesIO()
        await self._write(output)
        return output.getvalue()

    async def text(self) -> str:
        return (await self.read()).decode()

    async def save(self, path: str | os.PathLike[str]) -> Path:
        """Writes the output to a file, which is replaced only when all of it is there."""
        path = Path(path)
        if (path.exists() and not path.is_file()) or (path.is_symlink() and path.is_relative_to("/dev")):
            # A pipe or a device, such as /dev/stdout, must stay.
            with path.open("wb") as file:
                await self._write(file)
            return path
        # A link stays, and its target gets the output.
        target = path.resolve()
        draft = target.with_name(f".ciro-{uuid.uuid4().hex}")
        try:
            with draft.open("xb") as file:
                _inherit_access(draft, target)
                await self._write(file)
            draft.replace(target)
            return path
        finally:
            draft.unlink(missing_ok=True)

    async def extract(self, directory: str | os.PathLike[str]) -> Path:
        """Unpacks an output that is a directory. `directory` must be empty or not exist."""
        directory = Path(directory).absolute()
        if directory.exists() and any(directory.iterdir()):
            raise FileExistsError(f"{directory} is not empty")
        directory.parent.mkdir(parents=True, exist_ok=True)
        exists = directory.exists()
        with tempfile.TemporaryDirectory(prefix=".ciro-", dir=directory if exists else directory.parent) as drafts:
            archive, tree = await self.save(Path(drafts, "archive")), Path(drafts, "tree")
            await asyncio.to_thread(_unpack, archive, tree)
            # The directory itself stays: it may be somebody's working directory, or have its own mode.
            if exists:
                for entry in list(tree.iterdir()):
                    entry.rename(directory / entry.name)
            else:
                tree.rename(directory)
        _warn_of_gaps(directory)
        return directory

    def _check(self, sha256: str) -> None:
        if sha256 != self.sha256:
            raise VerificationError(
                "wrong_digest", f"the bytes of {self._path} are not those that the worker delivered"
            )

    async def _write(self, file: IO[bytes], advance: Callable[[int], object] = lambda _: None) -> None:
        if self._inline is not None:
            file.write(self._inline)
            return
        digest, written, retries = hashlib.sha256(), 0, Retries(self._transport.patience)
        while written < self.size:
            headers = {"Range": f"bytes={written}-"} if written else {}
            async with await self._transport.open(self._path, headers=headers) as response:
                # A proxy may ignore the range.
                skip = written if response.status == 200 else 0
                with contextlib.suppress(*BROKEN):
                    while written < self.size and (part := await response.content.readany()):
                        part, skip = part[skip:], max(0, skip - len(part))
                        digest.update(part)
                        written += file.write(part)
                        if part:
                            retries.note_progress()
                            advance(len(part))
            if written < self.size:
                self._transport.leave(response)
                await retries.pause(Unreachable("unreachable", f"the download broke after {written} bytes"))
        self._check(digest.hexdigest())


class AsyncResult(ResultFields, Download):
    def __init__(self, transport: Transport, job_id: str, answer: Any) -> None:
        inline = base64.b64decode(answer["output"]) if "output" in answer else None
        size = answer["output_ref"]["size"] if inline is None else len(inline)
        super().__init__(transport, f"/jobs/{job_id}/output", answer["output_sha256"], size, inline)
        self.job_id, self.attempt, self.worker_id = job_id, answer["attempt"], answer["worker_id"]
        self.duration_ms, self._answer = answer["duration_ms"], answer
        self._has_empty_log = bool(answer.get("log_is_empty"))
        signed = uuid.UUID(job_id).bytes + self.attempt.to_bytes(4, "big") + bytes.fromhex(self.sha256)
        if not has_signed(self.worker_id, b"ciro-result-v1\0" + signed, base64.b64decode(answer["signature"])):
            raise VerificationError("wrong_signature", f"the result of job {job_id} is not signed by its worker")
        if self._inline is not None:
            self._check(hashlib.sha256(self._inline).hexdigest())
        if answer.get("check_state") == "unchecked":
            warnings.warn("a result is not checked, because its batch is not repeatable: name a judge", stacklevel=1)
        for warning in answer.get("checkpoint_warnings", []):
            log.warning("job %s: %r", job_id, warning)
        warn_of_unused_time(transport, job_id, answer)


def warn_of_unused_time(transport: Transport, job_id: str, answer: Mapping[str, Any]) -> None:
    """Says once for each client that a job has paid for far more time than it used. `answer` is a job or a result."""
    if "paid_for_ms" in answer and not transport.has_warned_of_unused_time:
        transport.has_warned_of_unused_time = True
        log.warning(
            "job %s has paid for its whole timeout of %d s, at least ten times its run time. To pay less, use "
            "metered=True, a shorter timeout_secs, or workers with price.charge_time_used",
            job_id,
            answer["paid_for_ms"] // 1000,
        )


def _inherit_access(new: Path, old: Path) -> None:
    """Gives `new` the mode and the owner of the file that it will replace, if there is one."""
    if not old.exists():
        return
    about = old.stat()
    # Only root may change the user, and only a member the group. Windows has neither.
    with contextlib.suppress(OSError, AttributeError):
        os.chown(new, -1, about.st_gid)
        os.chown(new, about.st_uid, -1)
    new.chmod(about.st_mode & 0o777)


def _warn_of_gaps(directory: Path) -> None:
    if not any(directory.iterdir()):
        advice = "a container must write to /work/outputs, a command to {outputs}"
        warnings.warn(f"{directory} is empty: {advice}", stacklevel=1)
    if (notice := directory / "ciro-left-out.txt").is_file():
        warnings.warn(f"the result lacks some outputs: {notice} names them", stacklevel=1)


def _unpack(archive: Path, directory: Path) -> None:
    """Writes only regular files and directories, and only below `directory`, which it creates."""
    directory.mkdir()
    try:
        with tarfile.open(archive, "r:") as tar:
            for entry in tar:
                _unpack_entry(tar, entry, directory)
    except tarfile.TarError as error:
        raise ValueError(f"the output is not a directory: {error}") from None


def _unpack_entry(tar: tarfile.TarFile, entry: tarfile.TarInfo, directory: Path) -> None:
    name = PurePosixPath(entry.name)
    path = directory.joinpath(*name.parts)
    is_inside = ".." not in path.parts[len(directory.parts) :] and path.is_relative_to(directory)
    if not is_inside or not (entry.isdir() or entry.isfile()) or entry.issparse():
        raise VerificationError("unsafe_archive", f"{entry.name!r} is a link, or leads out of the directory")
    (path if entry.isdir() else path.parent).mkdir(parents=True, exist_ok=True)
    if content := tar.extractfile(entry):
        with content, path.open("xb") as file:
            shutil.copyfileobj(content, file)
        if entry.mode & 0o100:
            path.chmod(path.stat().st_mode | 0o100)
