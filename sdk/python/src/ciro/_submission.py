"""Turns the arguments of `submit` and `map` into submissions, and uploads what they need."""

import asyncio
import base64
import datetime
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, TypeAlias, TypedDict

from ._amounts import resolve_amounts
from ._transport import Transport
from ._uploads import Uploads

# A larger input is uploaded as a file.
_INLINE_BYTES = 256 << 10

Input: TypeAlias = bytes | str | os.PathLike[str]
"""Bytes, a text, or the path of a file."""


class JobId:
    """The base of jobs, by which a submission knows them."""

    id: str

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"


class JobOptions(TypedDict, total=False):
    """Except for `files` and `after`, these are the fields of `POST /jobs`."""

    files: Mapping[str, bytes | os.PathLike[str] | JobId | Sequence[JobId]]
    after: JobId | Sequence[JobId]
    env: Mapping[str, str]
    secrets: Mapping[str, str]
    image: str
    args: Sequence[str]
    workdir: str
    outputs: bool
    resources: Mapping[str, float | str]
    requirements: Mapping[str, float | Sequence[str] | Mapping[str, bool | Sequence[str]]]
    priority: int
    timeout_secs: int
    disconnect_grace_secs: int
    deadline: datetime.datetime | str
    max_price: int | str
    metered: bool
    price_escalation: Mapping[str, int | str]
    policy: str
    weights: Mapping[str, int]
    retry: Mapping[str, float]
    redundancy: int
    check: bool | Mapping[str, float | str | Sequence[str]]
    tags: Sequence[str]
    name: str
    client_address: str
    callback_url: str
    settlement: str | Mapping[str, str]


async def common_fields(kind: str, options: JobOptions, uploads: Uploads, transport: Transport) -> dict[str, Any]:
    """A submission without its input."""
    fields: dict[str, Any] = {"type": kind, **options}
    if isinstance(deadline := options.get("deadline"), datetime.datetime):
        fields["deadline"] = deadline.astimezone().isoformat()
    await resolve_amounts(fields, transport)
    if "after" in options:
        fields["after"] = _ids("after", options["after"])
    if "files" in options:
        fields["files"] = [await _file(name, content, uploads) for name, content in options["files"].items()]
    return fields


def _ids(option: str, jobs: object) -> list[str]:
    jobs = [jobs] if isinstance(jobs, JobId) else jobs
    if isinstance(jobs, str) or not isinstance(jobs, Sequence) or not all(isinstance(job, JobId) for job in jobs):
        hint = "Path(…) names a file, and client.job(…) a job"
        raise TypeError(f"{option} can not take this {type(jobs).__name__}: {hint}")
    return [job.id for job in jobs]


async def _file(name: str, content: object, uploads: Uploads) -> dict[str, Any]:
    if isinstance(content, JobId):
        return {"name": name, "output_of": content.id}
    if isinstance(content, bytes):
        return {"name": name, **await uploads.upload(content)}
    if isinstance(content, os.PathLike):
        path = Path(content)
        return {"name": name, "unpack": path.is_dir(), **await uploads.upload(path)}
    return {"name": name, "outputs_of": _ids(f"files[{name!r}]", content)}


async def input_fields(content: Input, uploads: Uploads) -> dict[str, Any]:
    """The input, and the name of a job whose input is a file."""
    if isinstance(content, os.PathLike):
        path = Path(content)
        start = await asyncio.to_thread(_start_of, path)
        name = {"name": path.name} if path.name.isprintable() else {}
        if len(start) > _INLINE_BYTES:
            return {**name, "input": {"uri": "ciro:", **await uploads.upload(path)}}
        return {**name, **await input_fields(start, uploads)}
    if not isinstance(content, bytes | bytearray | str):
        raise TypeError(f"an input is bytes, a text or a Path, not {type(content).__name__}")
    data = content.encode() if isinstance(content, str) else bytes(content)
    if len(data) > _INLINE_BYTES:
        return {"input": {"uri": "ciro:", **await uploads.upload(data)}}
    return {"payload": base64.b64encode(data).decode()}


def _start_of(path: Path) -> bytes:
    if path.is_dir():
        raise IsADirectoryError(f"{path} is a directory: pass it in files=, or its files to map")
    with path.open("rb") as file:
        return file.read(_INLINE_BYTES + 1)
