"""Says how a map differs from the one that has its key."""

import asyncio
import contextlib
import hashlib
import pickle
import tarfile
from collections.abc import Sequence
from typing import IO, Any

from .._errors import ApiError, VerificationError, first_of
from .._keyed import Keyed
from .._tasks import in_order
from .._transport import Transport
from .._uploads import digest_of
from . import bundle, earlier
from .earlier import Item
from .job_options import with_timeout
from .on_worker._ciro.settings import Settings
from .results.remote_errors import printable

# All of these are in the inputs of the jobs, of which the cluster tells only the digests.
ARGUMENTS = "the arguments, their number or their batch (or else env, secrets, writes or pickle_results)"

_OWN_FILES = {".ciro-function": "the function", ".ciro-modules": "your modules", bundle.NAME: "the packages"}
# The options that the cluster returns as they were given.
_PLAIN_OPTIONS = ("type", "priority", "timeout_secs", "max_price", "keep_warm_secs", "save_every_secs", "tags")
# A larger directory is named without the files in it that have changed.
_COMPARED_BYTES = 256 << 20
_NAMES_MAX = 10


def input_of(settings: Settings, calls: list[object]) -> bytes:
    return pickle.dumps((settings, calls), 4)


async def has_arguments(transport: Transport, found: Keyed, settings: Settings, groups: list[list[object]]) -> bool:
    """Whether these jobs have exactly these calls. Their timeout may have been another one.

    A removed job cannot be compared, but its calls have no results that could be taken for those of others.
    """

    async def is_equal(job_id: str, calls: list[object]) -> bool:
        if job_id in found.removed:
            return True
        job = await transport.call("GET", f"/jobs/{job_id}")
        digest = hashlib.sha256(input_of(with_timeout(settings, job["timeout_secs"]), calls)).hexdigest()
        return bool(job["input"]["sha256"].removeprefix("0x") == digest)

    return len(found.ids) == len(groups) and all([it async for it in in_order(map(is_equal, found.ids, groups), 8)])


def advice_on_arguments(key: str, has_size: bool, has_classes: bool) -> str:
    """For a `repeat_failed` whose items are not those of the map."""
    advice = ["Pass all its items in their order, also those that succeeded."]
    if has_classes:
        advice.append(
            "An object of a class of your script includes that class, so it differs after you have edited a method. "
            f"Then see in calls({key!r}).results(return_exceptions=True) which items have failed, and map only those "
            "with a new key."
        )
    if not has_size:
        advice.append("If the map was interrupted while it was submitted, the same map with its key continues it.")
    return " ".join(advice)


async def of_fields(transport: Transport, job_id: str, fields: dict[str, Any]) -> list[str]:
    """Compares a job with a submission that lacks its input. An option may differ although it is not named."""
    old = await transport.call("GET", f"/jobs/{job_id}/submission")
    before, now = _files_of(old), _files_of(fields)
    changed = [name for name in sorted(before | now) if _content_of(before.get(name)) != _content_of(now.get(name))]
    found = [words for own, words in _OWN_FILES.items() if any(name.startswith(own) for name in changed)]
    paths: list[str] = []
    for name in changed:
        if not name.startswith(".ciro-"):
            paths += await _changed_paths(transport, name, before.get(name), now.get(name))
    if paths:
        found.append(f"the file{'s' * (len(paths) > 1)} {printable(first_of(paths, _NAMES_MAX))}")
    given = [name for name in _PLAIN_OPTIONS if name in fields]
    return found + [f"the option {name}" for name in given if _texts_of(fields[name]) != _texts_of(old.get(name, []))]


def _files_of(fields: dict[str, Any]) -> dict[str, Item]:
    return {it["name"]: it for it in [*fields.get("shared", []), *fields.get("files", [])]}


def _content_of(item: Item | None) -> object:
    return item and (item.get("sha256", "").removeprefix("0x"), item.get("output_of"), item.get("outputs_of"))


def _texts_of(value: Any) -> set[str]:
    return set(map(str, [value] if isinstance(value, str) or not isinstance(value, Sequence | set) else value))


async def _changed_paths(transport: Transport, name: str, old: Item | None, new: Item | None) -> list[str]:
    """The files below `name` if it is a directory of which the cluster has both versions, or else `name`."""
    if old and new and all(it.get("unpack") and it["size"] <= _COMPARED_BYTES for it in (old, new)):
        with contextlib.suppress(ApiError, VerificationError, tarfile.TarError):
            with await earlier.download(transport, old) as first, await earlier.download(transport, new) as second:
                changed = await asyncio.to_thread(lambda: _files_in(first) ^ _files_in(second))
            return sorted({f"{name}/{path}".removeprefix("./") for path, _, _ in changed}) or [name]
    return [name]


def _files_in(archive: IO[bytes]) -> set[tuple[str, int, object]]:
    """Blocks."""
    with tarfile.open(fileobj=archive, mode="r:") as tar:
        return {(it.name, it.mode, digest_of(file)) for it in tar if it.isfile() and (file := tar.extractfile(it))}
