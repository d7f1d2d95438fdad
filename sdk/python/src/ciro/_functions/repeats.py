"""Finds the maps that have repeated the failed calls of another map.

A repeat is a map of its own, whose key follows from that of the map before it. So any process finds the whole chain.
Its jobs have a mark, which is the name of a shared file: the cluster keeps that name as long as the job.

Invariant: a repeat is used only for the very positions for which it was submitted.
"""

import hashlib
import re
from collections.abc import Sequence
from typing import NamedTuple

from .._map import ids_of_map
from .._transport import Transport, log

MARK_PREFIX = ".ciro-repeat-"


class Mark(NamedTuple):
    # The number of calls of the first map. A job that has failed does not tell how many it had.
    total: int
    # The number of calls in each job of the repeat.
    size: int
    # A digest of the positions that are repeated.
    positions: str

    def name(self) -> str:
        return f"{MARK_PREFIX}{self.total}-{self.size}-{self.positions}"


class Repeat(NamedTuple):
    """It has no `ids` if it is still to be submitted, and no `mark` if version 0.5.0 has submitted it."""

    key: str
    ids: list[str]
    mark: Mark | None


def mark_for(total: int, size: int, failed: Sequence[int]) -> Mark:
    return Mark(total, size, _digest(str(list(failed))))


async def first_after(transport: Transport, key: str) -> Repeat:
    """The repeat that follows the map with this key, whichever calls it has."""
    return await _with_key(transport, _digest(f"{key} repeat"))


async def after(transport: Transport, key: str, failed: list[int]) -> Repeat:
    """The repeat of the calls at these positions that follows the map with this key."""
    first = await first_after(transport, key)
    if first.mark and first.mark.positions == _digest(str(failed)):
        return first
    # Version 0.5.0 has used only this key.
    by_positions = await _with_key(transport, _digest(f"{key} {failed}"))
    if not first.ids and not by_positions.ids:
        return first
    if not by_positions.ids:
        log.warning(
            "an earlier repeat is not used, because other calls had failed then, for example before a job was retried. "
            "calls(%r) fetches its results",
            first.key,
        )
    return by_positions


async def _with_key(transport: Transport, key: str) -> Repeat:
    ids = await ids_of_map(transport, key)
    shared = (await transport.call("GET", f"/jobs/{ids[0]}")).get("shared") if ids else None
    for item in shared or []:
        if found := re.fullmatch(rf"{re.escape(MARK_PREFIX)}(\d+)-(\d+)-(\w+)", item["name"]):
            return Repeat(key, ids, Mark(int(found[1]), int(found[2]), found[3]))
    return Repeat(key, ids, None)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
