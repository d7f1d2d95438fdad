"""One month of a client's balance."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from ._transport import Transport


@dataclass(frozen=True)
class StatementEntry:
    """`kind` is credit, correction, deposit or withdrawal. `amount` is the change of the balance."""

    at: datetime
    kind: str
    amount: int
    note: str


@dataclass(frozen=True)
class Statement:
    """`opening`, plus the amounts of the entries, minus `spent`, is `closing`. Both balances include reserved money.

    Amounts are in the smallest unit: 10 ** `decimals` of them are one `symbol`.
    """

    client: str
    month: str
    is_final: bool
    opening: int
    entries: tuple[StatementEntry, ...]
    spent: int
    closing: int
    symbol: str | None
    decimals: int
    warning: str | None = None
    """Set if a restore may have lost entries or spending of this month."""


async def read_statement(transport: Transport, client: str | None, month: str | None) -> Statement:
    query = {"consistency": "linearizable", "client": client, "month": month}
    body = await transport.call("GET", "/balance/statement", {name: value for name, value in query.items() if value})
    currency = body["currency"] or {"symbol": None, "decimals": 0}
    return Statement(
        client=body["client"],
        month=body["month"],
        is_final=body["is_final"],
        opening=int(body["opening"]),
        entries=tuple(map(_entry, body["entries"])),
        spent=int(body["spent"]),
        closing=int(body["closing"]),
        symbol=currency["symbol"],
        decimals=currency["decimals"],
        warning=body.get("warning"),
    )


def _entry(body: dict[str, Any]) -> StatementEntry:
    at = datetime.fromisoformat(body["at"].replace("Z", "+00:00"))
    return StatementEntry(at, body["kind"], int(body["amount"]), body["note"])
