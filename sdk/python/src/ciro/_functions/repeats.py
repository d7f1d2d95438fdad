"""Finds the maps that have repeated the failed calls of another map.

A repeat is a map of its own, whose key follows from that of the map before it. So any process finds the whole chain.
Its jobs have a mark, which is a shared file that lists the repeated positions. The cluster may drop that file, but it
keeps the name as long as the job, and the name has the digest of the list.

Invariant: a repeat is used only for the very positions for which it was submitted.
"""

import asyncio
import hashlib
import json
import re
from collections.abc import Sequence
from typing import NamedTuple

from .._errors import ApiError, CiroError, VerificationError
from .._keyed import Keyed, MapSize, find_map, key_of_repeat, repeats_of, submission_of
from .._results import Download
from .._transport import Transport, log

MARK_PREFIX = ".ciro-repeat-"
_IDLE_SECS = 15


class Mark(NamedTuple):
    # The number of calls of the first map. A job that has failed does not tell how many it had.
    total: int
    # The number of calls in each job of the repeat.
    size: int
    # Empty if they are unknown.
    positions: list[int]

    def name(self) -> str:
        return f"{MARK_PREFIX}{self.total}-{self.size}-{_digest(str(self.positions))}"

    def content(self) -> bytes:
        return str(self.positions).encode()


class Repeat(NamedTuple):
    """It has no ids if it is still to be submitted, and no `positions` then or if all its jobs are removed."""

    jobs: Keyed
    positions: list[int]
    # The number of calls in each job. Version 0.5.0 has not told it.
    size: int | None = None


async def total_of(transport: Transport, key: str) -> int | None:
    """The number of calls of the map with this key, if one of its repeats tells it."""
    marks = [await _mark_of(transport, repeat, []) async for repeat in repeats_of(transport, key)]
    return next((mark.total for mark in marks if mark), None)


async def after(transport: Transport, key: str, total: int, likely: Sequence[list[int]]) -> Repeat:
    """The repeat that follows the map with this key.

    `likely` are the positions that it may have, and the first of them are those that fail now.
    """
    first = await find_map(transport, key_of_repeat(key))
    mark = await _mark_of(transport, first, likely)
    if mark and mark.total > total:
        detail = f"these are only {total} of the {mark.total} calls of the map, which has been repeated already"
        raise CiroError("other_arguments", detail, "Pass all its items in their order, also those that succeeded.")
    if mark and mark.positions:
        jobs = await _when_submitted(transport, first, MapSize(len(mark.positions), mark.size).jobs)
        return Repeat(jobs, mark.positions, mark.size)
    for positions in likely:
        if (found := await find_map(transport, _key_by_positions(key, positions))).ids:
            own = await _mark_of(transport, found, [positions])
            return Repeat(found, positions if found.kept() else [], own.size if own else None)
    if not first.kept():
        return Repeat(first, [])
    log.warning(
        "an earlier repeat is not used, because other calls had failed then, and the cluster no longer tells which. "
        "calls(%r) fetches its results",
        first.key,
    )
    return Repeat(Keyed(_key_by_positions(key, likely[0]), [], set()), [])


async def _when_submitted(transport: Transport, found: Keyed, count: int) -> Keyed:
    """Another process may still be submitting the repeat. One that gets no further job for a while was interrupted."""
    idle_secs = 0
    while len(found.ids) < count and idle_secs < _IDLE_SECS:
        await asyncio.sleep(1)
        newer = await find_map(transport, found.key)
        found, idle_secs = newer, idle_secs + 1 if len(newer.ids) == len(found.ids) else 0
    return found


def _key_by_positions(key: str, positions: list[int]) -> str:
    """Version 0.5.0 has used only this key."""
    return _digest(f"{key} {positions}")


async def _mark_of(transport: Transport, repeat: Keyed, likely: Sequence[list[int]]) -> Mark | None:
    kept = repeat.kept()
    for item in (await submission_of(transport, kept[-1])).get("shared", []) if kept else []:
        if found := re.fullmatch(rf"{re.escape(MARK_PREFIX)}(\d+)-(\d+)-(\w+)", item["name"]):
            known = next((it for it in likely if _digest(str(it)) == found[3]), None)
            positions = known or await _download_positions(transport, found[3], item["size"])
            return Mark(int(found[1]), int(found[2]), positions)
    return None


async def _download_positions(transport: Transport, sha256: str, size: int) -> list[int]:
    try:
        return list(json.loads(await Download(transport, f"/files/{sha256}", sha256, size).read()))
    except (ApiError, VerificationError):
        return []


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
