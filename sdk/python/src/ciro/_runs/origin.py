"""The origin of a run: the command as typed, the options, the commit and the lock.

It travels as a shared file, and stays in the cluster as long as the run's code.

Invariants

* An origin has no secret's value, and not the URL of `--notify`.
* Options are taken over only if this client has written them. Without a token, anybody could have.
"""

import contextlib
import json
from pathlib import Path
from typing import Any, TypedDict, cast

from .. import _own_files
from .._errors import ApiError
from .._results import Download
from .._transport import Transport
from .on_worker._ciro_run.plan import ORIGIN
from .run import Run

# As in a file of settings. Its paths begin at the directory of the command.
Table = dict[str, Any]


class Invocation(TypedDict):
    # With the placeholders of a sweep.
    command: list[str]
    options: Table
    # The options that no file of settings has given.
    typed: Table
    per_gpu: int
    # The run or the sweep of `--from`.
    earlier: str | None


class Origin(Invocation):
    # Below the project.
    directory: str
    commit: str | None
    has_changes: bool | None
    packages: dict[str, Any] | None


def remember(origin: Origin, sha256: str) -> None:
    with contextlib.suppress(OSError):
        _own_files.write_json(_path_of(sha256), origin)


def _path_of(sha256: str) -> Path:
    return _own_files.cache_directory() / "origins" / sha256.removeprefix("0x")


async def read(transport: Transport, run: Run, must_be_own: bool = False) -> Origin | None:
    """None for a run of an earlier release, and when the file is gone."""
    if not (item := next((it for it in run.job.get("shared", []) if it["name"] == ORIGIN), None)):
        return None
    if known := _own_files.read_json(_path_of(item["sha256"])):
        return cast(Origin, known)
    if must_be_own and not run.job["client"]:
        return None
    with contextlib.suppress(ApiError, ValueError):
        origin: Origin = json.loads(
            await Download(transport, f"/files/{item['sha256']}", item["sha256"], item["size"]).read()
        )
        if run.job["client"]:
            remember(origin, item["sha256"])
        return origin
    return None
