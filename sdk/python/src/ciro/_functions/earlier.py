"""Continues a keyed map that another release, or another state of this client, has submitted.

The runner and its context are no part of a map's identity, but the cluster compares all shared files. So a map goes on
with the runner that it has, if the packages beside that runner are the ones that are wanted now. It also keeps its
limit for the age of GPUs, see `gpus.resources_for`. The cluster compares everything else.
"""

import asyncio
import contextlib
import datetime
import hashlib
import tarfile
import tempfile
import time
from pathlib import Path
from typing import IO, Any, NamedTuple

from .._errors import ApiError, VerificationError
from .._keyed import Keyed, find_map
from .._packages import packed
from .._results import Download
from .._transport import Transport
from .._uploads import digest_of
from . import bundle
from .on_worker._ciro.settings import CONTEXT

Item = dict[str, Any]
FUNCTION = ".ciro-function"

# The entries of the archive of packages that the client adds.
_RUNNER = {"_ciro", "cloudpickle", "ciro_runner.py", "ciro.py"}


class Map(NamedTuple):
    """What its jobs were submitted with."""

    jobs: Keyed
    # By their names.
    shared: dict[str, Item]
    resources: dict[str, Any]

    def has(self, function: bytes) -> bool:
        return str(self.shared.get(FUNCTION, {}).get("sha256")).endswith(hashlib.sha256(function).hexdigest())


async def map_with(transport: Transport, key: str) -> Map | None:
    """None if the key has no job, or the cluster does not tell."""
    try:
        jobs = await find_map(transport, key)
        if not (ids := jobs.kept()):
            return None
        fields = await transport.call("GET", f"/jobs/{ids[0]}/submission")
    except ApiError:
        return None
    return Map(jobs, {it["name"]: it for it in fields.get("shared", [])}, fields.get("resources") or {})


async def submitted_at(transport: Transport, jobs: Keyed) -> float:
    """In seconds since 1970. Now, if the cluster does not tell."""
    with contextlib.suppress(ApiError, IndexError):
        job = await transport.call("GET", f"/jobs/{jobs.kept()[0]}")
        return datetime.datetime.fromisoformat(job["submitted_at"].replace("Z", "+00:00")).timestamp()
    return time.time()


def context_in(shared: dict[str, Item]) -> list[Item]:
    return [{name: shared[CONTEXT][name] for name in ("name", "sha256", "size")}] if CONTEXT in shared else []


async def with_runner_of(transport: Transport, shared: dict[str, Item], wanted: bundle.Packages) -> bundle.Packages:
    """Returns `wanted` unless the archive in `shared` has the same packages."""
    (path, item), *large = wanted.files
    old = shared.get(bundle.NAME, item)
    if not path or old["sha256"] == item["sha256"]:
        return wanted
    cached = bundle.find_cached(old["sha256"])
    try:
        with packed.opened(cached) if cached else await download(transport, old) as file, packed.opened(path) as new:
            is_equal = await asyncio.to_thread(lambda: _packages_in(file) == _packages_in(new))
    except (ApiError, VerificationError, tarfile.TarError):
        return wanted
    kept = (cached, {**item, "sha256": old["sha256"], "size": old["size"]})
    return wanted._replace(files=[kept, *large]) if is_equal else wanted


async def download(transport: Transport, item: Item) -> IO[bytes]:
    file = tempfile.TemporaryFile()
    try:
        await Download(transport, f"/files/{item['sha256']}", item["sha256"], item["size"])._write(file)
    except BaseException:
        file.close()
        raise
    file.seek(0)
    return file


def _packages_in(archive: IO[bytes]) -> dict[str, object]:
    """Bytecode follows from the source. Blocks."""
    found: dict[str, object] = {}
    with tarfile.open(fileobj=archive, mode="r:") as tar:
        for entry in tar:
            parts = Path(entry.name).parts
            if entry.isfile() and parts[0] not in _RUNNER and "__pycache__" not in parts:
                content = tar.extractfile(entry)
                found[entry.name] = entry.mode, content and digest_of(content)
    return found
