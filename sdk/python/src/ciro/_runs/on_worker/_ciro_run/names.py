"""Lists of names in messages, for the runner and the client."""

from __future__ import annotations

_NAMED_MAX = 6


def some(names: list[str]) -> str:
    more = f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else ""
    return ", ".join(names[:_NAMED_MAX]) + more
