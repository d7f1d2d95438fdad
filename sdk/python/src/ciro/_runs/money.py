"""What a client may spend on a run, and amounts as people read them."""

import math
from decimal import Decimal
from typing import NamedTuple

from .._amounts import resolve_amount
from .._errors import CiroError
from .._transport import Transport


class Currency(NamedTuple):
    # Empty if the cluster has none.
    symbol: str
    decimals: int

    def text(self, amount: float) -> str:
        """Rounds up to three digits, but keeps the whole part and the cents."""
        units = math.ceil(amount)
        step = 10 ** max(0, min(len(str(units)) - 3, self.decimals - 2))
        whole, _, fraction = f"{Decimal(-(-units // step) * step).scaleb(-self.decimals):f}".partition(".")
        fraction = fraction.rstrip("0").ljust(min(2, self.decimals), "0")
        return f"{whole}.{fraction}".rstrip(".") + f" {self.symbol}".rstrip()


async def currency_of(transport: Transport) -> Currency:
    status = await transport.call("GET", "/status")
    currency = status.get("currency") or status.get("unit")
    return Currency(currency["symbol"], currency["decimals"]) if currency else Currency("", 0)


class Funds(NamedTuple):
    """Amounts are in the smallest unit."""

    currency: Currency
    max_price: int | None = None
    # The price limit is that of the client's balance, and not an option.
    is_default: bool = False
    # None unless a balance pays.
    available: int | None = None
    reserved: int = 0

    def text(self, amount: float) -> str:
        return self.currency.text(amount)

    def max_price_text(self) -> str:
        return f"{'your usual ' * self.is_default}--max-price of {self.text(self.max_price or 0)}"


async def funds_of(transport: Transport, is_prepaid: bool, max_price: str | None) -> Funds:
    try:
        limit = None if max_price is None else int(await resolve_amount(max_price, transport))
    except ValueError as error:
        raise CiroError("usage", f"--max-price: {error}") from None
    funds = Funds(await currency_of(transport), limit)
    if limit and funds.currency.decimals and str(max_price).strip().isdigit():
        raise CiroError("usage", "--max-price needs its currency", f"Write: --max-price {limit}{funds.currency.symbol}")
    if not is_prepaid:
        return funds
    balance = await transport.call("GET", "/balance")
    if limit is None and balance.get("max_price"):
        funds = funds._replace(max_price=int(balance["max_price"]), is_default=True)
    return funds._replace(available=int(balance["available"]), reserved=int(balance["reserved"]))
