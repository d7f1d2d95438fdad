"""Gives each call of an executor the own modules of its submission, without reading them for each of many calls."""

import time
from collections.abc import Iterable, Sequence

from .modules import OwnModules, collect

# Calls within this time count as one submission, unless a module is reloaded between them.
_SECS = 0.5
_KEPT = 256


class Snapshots:
    def __init__(self, exclude: Sequence[str]) -> None:
        self._exclude, self._taken = exclude, dict[frozenset[str], tuple[OwnModules, float]]()

    def of(self, used: Iterable[str]) -> OwnModules:
        """Returns the same object while nothing changes. Blocks."""
        key = frozenset(used)
        last, at = self._taken.get(key, (None, 0))
        last = None if last and last.is_reloaded() else last
        if last and time.monotonic() - at < _SECS:
            return last
        own = collect(key, self._exclude)
        if len(self._taken) >= _KEPT:
            self._taken.clear()
        self._taken[key] = last if last and last.is_like(own) else own, time.monotonic()
        return self._taken[key][0]
