"""Measures several builds in turns, so that a machine's changing speed affects all alike."""

import statistics
from collections.abc import Callable, Sequence
from typing import TypeVar

Build = TypeVar("Build")
Figures = dict[str, float]


def in_turns(builds: Sequence[Build], measure: Callable[[Build], Figures], turns: int) -> None:
    """Prints each build's median, and the ratio of the last one to the first. Each turn begins with another build."""
    found: list[list[Figures]] = [[] for _ in builds]
    for turn in range(turns):
        for place in range(turn, turn + len(builds)):
            found[place % len(builds)].append(measure(builds[place % len(builds)]))
    for row in found[0][0]:
        medians = [statistics.median(it[row] for it in figures) for figures in found]
        print(*(f"{it:10.2f}" for it in medians), f"{medians[-1] / medians[0]:6.2f}  {row}", flush=True)
