"""What a client may spend on a run."""

import re
from typing import NamedTuple

from .._amounts import Currency, currency_in, resolve_amount
from .._errors import CiroError
from .._transport import Transport


class Funds(NamedTuple):
    """Amounts are in the smallest unit."""

    currency: Currency
    max_price: int | None = None
    # The price limit is that of the client's balance, and not an option.
    is_default: bool = False
    # None unless a balance pays.
    available: int | None = None
    reserved: int = 0
    # The cluster keeps books, and no balance pays for this client.
    is_free: bool = False

    def text(self, amount: int) -> str:
        return self.currency.text(amount)

    def price_to_continue(self) -> int | None:
        """A `max_price` within the balance, if the present one is above it.

        A later attempt reserves its whole bid beside what is owed, but never more than `max_price`. So with this one,
        a balance that has let a run start also lets it continue, for as long as the rest pays.
        """
        owned = (self.available or 0) + self.reserved
        return owned if self.max_price is not None and 0 < owned < self.max_price else None

    def max_price_text(self) -> str:
        return f"{'your usual ' * self.is_default}--max-price of {self.text(self.max_price or 0)}"


async def funds_of(transport: Transport, is_prepaid: bool, max_price: str | None) -> Funds:
    status = await transport.call("GET", "/status")
    currency = currency_in(status)
    has_unit = bool(status.get("unit")) and not status.get("currency")
    number = (max_price or "").strip()
    if (has_unit or currency.decimals) and re.fullmatch(r"[0-9]*\.?[0-9]+", number) and float(number):
        raise CiroError("usage", "--max-price needs its currency", f"Write: --max-price {number}{currency.symbol}")
    try:
        limit = None if max_price is None else int(await resolve_amount(max_price, transport))
    except ValueError as error:
        raise CiroError("usage", f"--max-price: {error}") from None
    funds = Funds(currency, limit, is_free=has_unit and not is_prepaid)
    if not is_prepaid:
        return funds
    balance = await transport.call("GET", "/balance")
    if limit is None and balance.get("max_price"):
        funds = funds._replace(max_price=int(balance["max_price"]), is_default=True)
    return funds._replace(available=int(balance["available"]), reserved=int(balance["reserved"]))
