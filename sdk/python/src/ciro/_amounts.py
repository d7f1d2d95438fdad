"""Converts amounts such as "0.138 STRK" to the token's smallest unit, exactly or not at all."""

import re
from fractions import Fraction
from typing import Any

from ._transport import Transport

_IN_TOKENS = re.compile(r"([0-9]*\.?[0-9]+)\s*([A-Za-z]{2}[A-Za-z0-9._-]*)")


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
    status = await transport.call("GET", "/status")
    currency = status.get("currency") or status.get("unit")
    if not currency:
        raise ValueError(f"{amount} names a token, but the cluster knows none: write a whole number")
    if written[2].lower() != currency["symbol"].lower():
        raise ValueError(f"{amount} is in another token: expected {currency['symbol']}")
    units = Fraction(written[1]) * 10 ** currency["decimals"]
    if units.denominator != 1:
        raise ValueError(f"{amount} has more than {currency['decimals']} decimals")
    return str(units)
