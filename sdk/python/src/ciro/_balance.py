"""What a client has for its prepaid jobs."""

from dataclasses import dataclass, field

from ._amounts import NO_CURRENCY, Currency, currency_of
from ._transport import Transport


@dataclass(frozen=True)
class Balance:
    """Amounts are in the payment token's smallest unit. `print` shows them in the cluster's currency."""

    client: str
    available: int
    reserved: int
    spent: int
    _currency: Currency = field(default=NO_CURRENCY, repr=False, compare=False)

    def __str__(self) -> str:
        available, reserved, spent = map(self._currency.text, [self.available, self.reserved, self.spent])
        return f"{self.client} has {available} available and {reserved} reserved, and has spent {spent}"


async def read_balance(transport: Transport, client: str | None) -> Balance:
    query = {"consistency": "linearizable"} | ({"client": client} if client else {})
    body = await transport.call("GET", "/balance", query)
    currency = await currency_of(transport)
    return Balance(body["client"], int(body["available"]), int(body["reserved"]), int(body["spent"]), currency)
