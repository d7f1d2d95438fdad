"""Warns of what a batch has cost or risked needlessly. The rules are those of src/cli/money/batch_warnings.rs.

* Each bill is rounded up to the smallest unit, which can be far more than a short job's time.
* No rule of the market stops a stranger's first long attempt, so the timeout is the client's protection.

Invariant: a single job and a trivial amount get no warning.
"""

import contextlib
import math

from ._amounts import NO_CURRENCY, Currency, currency_of
from ._errors import CiroError
from ._results import AsyncResult
from ._transport import Transport, log

# These timeouts are multiples of the longest attempt.
_RISKY_FACTOR = 30
_PROPOSED_FACTOR = 10
_PROPOSED_MIN_SECS = 10
_TRIVIAL_RISK_CENTS = 500

# The results are complete, so they wait only this long for the currency of a warning.
_CURRENCY_SECS = 3


class BatchWarnings:
    """Collects the results of one batch."""

    def __init__(self) -> None:
        self._noted = set[str]()
        self._longest_secs = 0.0
        self._highest_bid = 0
        self._all_bids = 0
        self._timeout_secs = 0
        self._owed = 0
        self._rounding = 0.0
        self._has_warned = False

    def note(self, result: object) -> None:
        if not isinstance(result, AsyncResult) or result.job_id in self._noted:
            return
        self._noted.add(result.job_id)
        self._longest_secs = max(self._longest_secs, result.duration_ms / 1000)
        self._owed += int(result._answer.get("owed", 0))
        self._rounding += result._answer.get("rounding", 0)
        if exposure := result._answer.get("billed_by_stranger"):
            self._highest_bid = max(self._highest_bid, int(exposure["price"]))
            self._all_bids += int(exposure["price"])
            self._timeout_secs = exposure["timeout_secs"]

    async def warn(self, jobs: int, transport: Transport) -> None:
        """Call it after the last result. A currency only makes more amounts trivial, so it is seldom needed."""
        if jobs < 2 or self._has_warned or not self._texts(NO_CURRENCY):
            return
        self._has_warned = True
        with contextlib.suppress(CiroError):
            for text in self._texts(await currency_of(transport, _CURRENCY_SECS)):
                log.warning("%s", text)

    def _texts(self, currency: Currency) -> list[str]:
        return [text for text in (self._of_rounding(currency), self._of_timeout(currency)) if text]

    def _of_rounding(self, currency: Currency) -> str | None:
        if self._rounding * 2 <= self._owed or self._rounding < currency.cent():
            return None
        return (
            f"each bill is rounded up to the next {currency.text(1)}, and that makes up "
            f"{math.floor(self._rounding * 100 / self._owed)} % of the {currency.text(self._owed)} that these jobs "
            "owe. To pay less, put more work into each job"
        )

    def _of_timeout(self, currency: Currency) -> str | None:
        proposed = max(math.ceil(self._longest_secs * _PROPOSED_FACTOR), _PROPOSED_MIN_SECS)
        is_far_too_long = self._timeout_secs > max(self._longest_secs * _RISKY_FACTOR, proposed)
        if not is_far_too_long or self._all_bids <= _TRIVIAL_RISK_CENTS * currency.cent():
            return None
        return (
            f"strangers bill these jobs by time, so each can cost up to {currency.text(self._highest_bid)} for its "
            f"timeout of {self._timeout_secs} s. The longest run took {self._longest_secs:.1f} s. To limit the risk, "
            f"use timeout_secs={proposed}"
        )
