"""Warns of a timeout that is far longer than a batch needs, if strangers bill that batch by time.

No rule of the market stops a stranger's first long run, so the timeout is the client's protection.
"""

import math

from ._results import AsyncResult
from ._transport import log

_RISKY_RUNS = 30
_PROPOSED_RUNS = 10
_PROPOSED_MIN_SECS = 10


class TimeoutRisk:
    """Collects the results of one batch."""

    def __init__(self) -> None:
        self._longest_secs = 0.0
        self._highest_bid = 0
        self._timeout_secs = 0
        self._has_warned = False

    def note(self, result: object) -> None:
        if not isinstance(result, AsyncResult):
            return
        self._longest_secs = max(self._longest_secs, result.duration_ms / 1000)
        if exposure := result._answer.get("billed_by_stranger"):
            self._highest_bid = max(self._highest_bid, int(exposure["price"]))
            self._timeout_secs = exposure["timeout_secs"]

    def warn(self, jobs: int) -> None:
        """Call it after the last result."""
        proposed = max(math.ceil(self._longest_secs * _PROPOSED_RUNS), _PROPOSED_MIN_SECS)
        is_risky = self._timeout_secs > max(self._longest_secs * _RISKY_RUNS, proposed)
        if is_risky and jobs > 1 and not self._has_warned:
            self._has_warned = True
            log.warning(
                "strangers bill these jobs by time, so each can cost up to %d for its timeout of %d s. The longest run "
                "took %.1f s. To limit the risk, use timeout_secs=%d",
                self._highest_bid,
                self._timeout_secs,
                self._longest_secs,
                proposed,
            )
