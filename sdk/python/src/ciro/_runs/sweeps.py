"""Finds the runs of a sweep. They have its name as their tag, and their values in the field `sweep`."""

from collections.abc import Iterable
from typing import NamedTuple

from .._errors import CiroError
from .._transport import Transport
from .combinations import COMBINATIONS_MAX
from .run import Part, Run, named, own_runs

_TAG_MAX = 64


class Chosen(NamedTuple):
    """The run or the sweep that a name stands for."""

    name: str
    # The oldest comes first.
    runs: list[Run]
    is_sweep: bool


async def runs_of(transport: Transport, sweep: str) -> list[Run]:
    """By the numbers in their names, and with those that a later run has repeated."""
    runs = [run async for run in own_runs(transport, tag=sweep, limit=COMBINATIONS_MAX) if run.sweep == sweep]
    return sorted(runs, key=lambda run: (len(run.name), run.name))


async def choose(transport: Transport, name: str) -> Chosen:
    try:
        run = await named(transport, name)
    except CiroError as error:
        if error.code != "unknown_run" or len(name) > _TAG_MAX or not (runs := await runs_of(transport, name)):
            raise
        return Chosen(name, runs, is_sweep=True)
    return Chosen(run.name, [run], is_sweep=False)


def newest_parts(runs: Iterable[Run]) -> list[Part]:
    """One for each combination, in the order in which those were first submitted."""
    return list({tuple(part.values().items()): part for run in runs for part in run.parts()}.values())
