"""Turns the arguments of `submit` and `map` into submissions, and uploads what they need."""

import asyncio
import base64
import dataclasses
import datetime
import json
import numbers
import os
import re
from collections.abc import Mapping, Sequence
from fractions import Fraction
from pathlib import Path
from typing import IO, Any, TypeAlias, TypedDict

from ._amounts import resolve_amounts
from ._errors import CiroError
from ._transport import Transport
from ._tree import Tree
from ._uploads import Uploads, seekable

# A larger input is uploaded as a file.
_INLINE_BYTES = 256 << 10


class JobId:
    """The base of jobs, by which a submission knows them."""

    id: str

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"


@dataclasses.dataclass(frozen=True)
class Url:
    """A file that workers download themselves. With `unpack`, it is a tar archive, and becomes a directory."""

    url: str
    sha256: str
    size: int
    unpack: bool = False


Input: TypeAlias = bytes | bytearray | memoryview | str | os.PathLike[str] | Url | JobId
"""Bytes, a text, the path or URL of a file, or a job, which stands for its output."""

WorkerRequirements: TypeAlias = Mapping[str, float | Sequence[str] | Mapping[str, bool | Sequence[str]]]


class CommonOptions(TypedDict, total=False):
    """Of jobs and functions. Except for the first seven, these are the fields of `POST /jobs`."""

    files: Mapping[str, bytes | os.PathLike[str] | Url | JobId | Sequence[JobId]]
    exclude: str | Sequence[str]
    shared: Mapping[str, bytes | os.PathLike[str] | Url]
    save_every: int | str | datetime.timedelta
    save_grace: int | str | datetime.timedelta
    resume_from: JobId
    resumable: bool
    preemptible: bool
    run: Mapping[str, str]
    confirms_fetch: bool
    sweep: Mapping[str, Any]
    starts_from: str
    idle_timeout_secs: int
    sandbox: Mapping[str, Any]
    ssh: str
    after: JobId | Sequence[JobId] | None
    allow_failed_parents: bool
    env: Mapping[str, str | float]
    secrets: Mapping[str, str]
    image: str
    args: Sequence[str | float | os.PathLike[str]]
    workdir: str
    outputs: bool
    image_defaults: bool
    entrypoint: str
    model: str
    model_path: str
    model_limits: Mapping[str, int]
    resources: Mapping[str, float | str]
    priority: int
    timeout_secs: int
    save_every_secs: int
    save_grace_secs: int
    keep_warm_secs: int
    disconnect_grace_secs: int
    deadline: datetime.datetime | str
    max_price: int | str
    max_price_factor: float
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


class JobOptions(CommonOptions, total=False):
    """The [options of a job](../guides/python.md#jobs). Most are [fields of `POST /jobs`](http.md#fields-of-a-job)."""

    requirements: WorkerRequirements


async def common_fields(kind: str, options: JobOptions, uploads: Uploads, transport: Transport) -> dict[str, Any]:
    """A submission without its input."""
    fields: dict[str, Any] = {"type": kind, **{name: value for name, value in options.items() if value is not None}}
    exclude = fields.pop("exclude", [])
    if isinstance(deadline := options.get("deadline"), datetime.datetime):
        fields["deadline"] = deadline.astimezone().isoformat()
    await resolve_amounts(fields, transport)
    if isinstance(env := fields.get("env"), Mapping):
        fields["env"] = {name: _text(value) for name, value in env.items()}
    if isinstance(args := fields.get("args"), list | tuple):
        fields["args"] = [_text(argument) for argument in args]
    if "after" in fields:
        fields["after"] = job_ids("after", options["after"])
    for name in {"save_every", "save_grace"} & fields.keys():
        fields[f"{name}_secs"] = seconds_of(fields.pop(name))
    if earlier := options.get("resume_from"):
        job = await with_checkpoint(earlier, transport)
        fields["resume_from"] = {name: job["saved"][name] for name in ("sha256", "size")}
        fields.setdefault("save_every_secs", job["save_every_secs"])
    patterns = patterns_of(exclude)
    urls = {name: it for name, it in fields.get("files", {}).items() if isinstance(it, Url)}
    for name, source in {**fields.pop("shared", {}), **urls}.items():
        fields.setdefault("shared", []).extend(await shared_items(name, source, patterns, uploads))
    if "files" in fields:
        others = {name: it for name, it in options["files"].items() if name not in urls}
        fields["files"] = [await _file(name, content, patterns, uploads) for name, content in others.items()]
    return fields


def patterns_of(exclude: Any) -> list[str]:
    given = [exclude] if isinstance(exclude, str | os.PathLike) else exclude
    return [it if isinstance(it, str) else Path(it).as_posix() for it in given]


async def submission(common: dict[str, Any], content: Input, uploads: Uploads) -> bytes:
    return json.dumps({**await _input_fields(content, uploads), **common}, default=_plain).encode()


async def with_checkpoint(job: JobId, transport: Transport) -> Any:
    """The fields of a job that must have a checkpoint."""
    (job_id,) = job_ids("resume_from", job)
    fields = await transport.call("GET", f"/jobs/{job_id}", {"consistency": "linearizable"})
    if "saved" not in fields:
        failure = fields.get("save_failure")
        hint = (
            f"Its last save failed: {failure['detail']}." if failure else "It needs save_every, and files in outputs."
        )
        raise CiroError("no_checkpoint", f"job {job_id} has no checkpoint", hint)
    return fields


async def shared_items(name: str, content: object, exclude: Sequence[str], uploads: Uploads) -> list[dict[str, Any]]:
    """The large files of a directory are items of their own."""
    if not (isinstance(content, os.PathLike) and Path(content).is_dir()):
        return [await _file(name, content, exclude, uploads)]
    tree = await asyncio.to_thread(Tree, Path(content), False, exclude)
    large = await asyncio.to_thread(tree.take_large, name)
    items = [{"name": below, **await uploads.upload(path)} for below, path in large]
    return [{"name": name, "unpack": True, **await uploads.upload(tree)}, *items]


def seconds_of(duration: object) -> object:
    if isinstance(duration, datetime.timedelta):
        return round(duration.total_seconds())
    if not isinstance(duration, str):
        return duration
    text = duration.strip()
    if re.fullmatch("[0-9]+", text):
        return int(text)
    units: dict[str, Fraction | int] = {
        "ms": Fraction(1, 1000),
        "sec": 1,
        "s": 1,
        "min": 60,
        "m": 60,
        "h": 3600,
        "d": 86400,
    }
    part = rf"([0-9]+\.?[0-9]*|\.[0-9]+)\s*({'|'.join(units)})\s*"
    seconds = sum(Fraction(number) * units[unit] for number, unit in re.findall(part, text))
    if not re.fullmatch(f"(?:{part})+", text) or seconds != int(seconds):
        raise ValueError(f"{duration!r} is no duration: expected whole seconds, or a text such as '90s' or '1h30m'")
    return int(seconds)


def _text(value: object) -> object:
    return str(value) if isinstance(value, numbers.Number | os.PathLike) else value


def _plain(value: object) -> object:
    """A value that `json` does not know, such as a set or a number of NumPy, as one that it knows."""
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Sequence) and not isinstance(value, bytes):
        return list(value)
    if isinstance(value, set | frozenset):
        return sorted(value)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(f"an option cannot have a value of type {type(value).__name__}")


def job_ids(option: str, jobs: object) -> list[str]:
    jobs = [jobs] if isinstance(jobs, JobId) else jobs
    if isinstance(jobs, str) or not isinstance(jobs, Sequence) or not all(isinstance(job, JobId) for job in jobs):
        hint = "Path(…) names a file, and client.job(…) a job"
        raise TypeError(f"{option} cannot take this {type(jobs).__name__}: {hint}")
    return [job.id for job in jobs]


async def _file(name: str, content: object, exclude: Sequence[str], uploads: Uploads) -> dict[str, Any]:
    if isinstance(content, JobId):
        return {"name": name, "output_of": content.id}
    if isinstance(content, Url):
        return {"name": name, "unpack": content.unpack, **_reference(content)}
    if isinstance(content, bytes | bytearray | memoryview):
        return {"name": name, **await uploads.upload(bytes(content))}
    if isinstance(content, os.PathLike):
        path = Path(content)
        tree = await asyncio.to_thread(Tree, path, name == ".", exclude) if path.is_dir() else None
        return {"name": name, "unpack": tree is not None, **await uploads.upload(tree or path)}
    return {"name": name, "outputs_of": job_ids(f"files[{name!r}]", content)}


async def _input_fields(content: Input, uploads: Uploads) -> dict[str, Any]:
    """The input, and the name of a job whose input is a file."""
    if isinstance(content, JobId):
        return {"input_of": content.id}
    if isinstance(content, Url):
        return {"input": _reference(content)}
    if isinstance(content, os.PathLike):
        path = Path(content)
        read = await asyncio.to_thread(_read_if_small, path)
        name = {"name": path.name} if path.name.isprintable() else {}
        if isinstance(read, bytes):
            return {**name, **await _input_fields(read, uploads)}
        return {**name, "input": {"uri": "ciro:", **await uploads.upload_file(read)}}
    if not isinstance(content, bytes | bytearray | memoryview | str):
        raise TypeError(f"an input is bytes, a text, a Path or a job, not {type(content).__name__}")
    if isinstance(content, str) and len(content) < 4096 and os.path.isfile(content):
        raise ValueError(f"the input {content!r} is the name of a file: Path(…) sends the file, and .encode() the text")
    data = content.encode() if isinstance(content, str) else bytes(content)
    if len(data) > _INLINE_BYTES:
        return {"input": {"uri": "ciro:", **await uploads.upload(data)}}
    return {"payload": base64.b64encode(data).decode()}


def _reference(file: Url) -> dict[str, Any]:
    return {"uri": file.url, "sha256": file.sha256, "size": file.size}


def _read_if_small(path: Path) -> bytes | IO[bytes]:
    """Opens the path only once, because it may be a pipe."""
    if path.is_dir():
        raise IsADirectoryError(f"{path} is a directory: pass it in files=, or its files to map")
    file = seekable(path)
    if len(start := file.read(_INLINE_BYTES + 1)) > _INLINE_BYTES:
        return file
    file.close()
    return start
