"""Amounts as people write and read them, such as "2.50 EUR". The rules are those of src/domain/money/currency.rs.

Invariant: an amount that somebody wrote is converted exactly or refused.
"""

import math
import re
from fractions import Fraction
from typing import Any, NamedTuple

from ._transport import Transport

_IN_TOKENS = re.compile(r"([0-9]*\.?[0-9]+)\s*([A-Za-z]{2}[A-Za-z0-9._-]*)")

# A currency with at most so many decimals is ordinary money, which is never rounded.
_USUAL_DECIMALS = 6


class Currency(NamedTuple):
    # Empty if the cluster has none.
    symbol: str
    decimals: int

    def text(self, units: int) -> str:
        """Ordinary money keeps its cents, and has more digits only where the amount has them.

        The long fractions of a token are rounded up, to six significant digits and at least four decimals.
        """
        if self.decimals > _USUAL_DECIMALS:
            units = _round_up(units, min(len(str(units)) - 6, self.decimals - 4))
        whole, fraction = divmod(units, 10**self.decimals)
        digits = f"{fraction:0{self.decimals}}".rstrip("0").ljust(self._kept_decimals(), "0")
        return f"{whole}.{digits}".rstrip(".") + f" {self.symbol}".rstrip()

    def estimate(self, amount: float) -> str:
        """Rounds up to three digits, but keeps the whole part and the cents."""
        units = math.ceil(amount)
        return self.text(_round_up(units, min(len(str(units)) - 3, self.decimals - 2)))

    def cent(self) -> int:
        """A hundredth of ordinary money. The value of a token is unknown, so there it is the smallest unit."""
        return int(10 ** (self.decimals - 2)) if 2 <= self.decimals <= _USUAL_DECIMALS else 1

    def _kept_decimals(self) -> int:
        if self.decimals <= 3:
            return self.decimals
        return 2 if self.decimals <= _USUAL_DECIMALS else 0


NO_CURRENCY = Currency("", 0)


def _round_up(units: int, dropped_digits: int) -> int:
    step: int = 10 ** max(0, dropped_digits)
    return -(-units // step) * step


async def currency_of(transport: Transport, patience: float | None = None) -> Currency:
    return currency_in(await transport.call("GET", "/status", patience=patience))


def currency_in(status: dict[str, Any]) -> Currency:
    currency = status.get("currency") or status.get("unit")
    return Currency(currency["symbol"], currency["decimals"]) if currency else NO_CURRENCY


async def resolve_amounts(fields: dict[str, Any], transport: Transport) -> None:
    """Replaces the amounts of a submission with the texts that a node takes."""
    if "max_price" in fields:
        fields["max_price"] = await resolve_amount(fields["max_price"], transport)
    if escalation := fields.get("price_escalation"):
        amounts = {
            key: await resolve_amount(escalation[key], transport) for key in ("start", "step") if key in escalation
        }
        fields["price_escalation"] = {**escalation, **amounts}


async def resolve_amount(amount: object, transport: Transport) -> str:
    written = _IN_TOKENS.fullmatch(str(amount).strip())
    if not written and not str(amount).strip().isdigit():
        raise ValueError(
            f"{amount!r} is not an amount: expected a whole number, or a text with the token's symbol, such as"
            " '0.5 STRK'; a comma is not allowed"
        )
    if not written:
        return str(amount)
    currency = await currency_of(transport)
    if currency == NO_CURRENCY:
        raise ValueError(f"{amount} names a token, but the cluster knows none: write a whole number")
    if written[2].lower() != currency.symbol.lower():
        raise ValueError(f"{amount} is in another token: expected {currency.symbol}")
    units = Fraction(written[1]) * 10**currency.decimals
    if units.denominator != 1:
        raise ValueError(f"{amount} has more than {currency.decimals} decimals")
    return str(units)
