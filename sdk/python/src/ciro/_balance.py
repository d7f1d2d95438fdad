"""What a client has for its prepaid jobs."""

from dataclasses import dataclass

from ._transport import Transport


@dataclass(frozen=True)
class Balance:
    """Amounts are in the payment token's smallest unit."""

    client: str
    available: int
    reserved: int
    spent: int


async def read_balance(transport: Transport, client: str | None) -> Balance:
    query = {"consistency": "linearizable"} | ({"client": client} if client else {})
    body = await transport.call("GET", "/balance", query)
    return Balance(body["client"], int(body["available"]), int(body["reserved"]), int(body["spent"]))
