"""Reads who holds the cluster's GPUs, and refuses a run above its client's limit before anything is uploaded."""

from collections.abc import Mapping
from typing import Any

from .._errors import CiroError
from .._transport import Transport
from .screen import counted

# The answer of `GET /shares`.
Shares = dict[str, Any]

_UNITS = {"gpus": "GPU", "cpus": "CPU"}


async def shares_of(transport: Transport) -> Shares:
    return dict(await transport.call("GET", "/shares"))


async def own_limit(transport: Transport) -> Mapping[str, Any]:
    own = (await shares_of(transport))["own"]
    return dict(own["limit"]) if own else {}


def check_limit(limit: Mapping[str, Any], resources: Mapping[str, Any]) -> None:
    for key, unit in _UNITS.items():
        needed, most = resources.get(key, 0), limit.get(key)
        if most is not None and needed > most:
            detail = f"the run needs {counted(needed, unit)}, and you have a limit of {counted(most, unit)}"
            advice = f"Lower --{key}, or ask" if most else "Ask"
            hint = f"{advice} for a higher limit. If the program loads what it finds, add --preemptible."
            raise CiroError("above_limit", detail, hint)


def sentences(shares: Shares) -> list[str]:
    """Says what the caller and the other clients hold, as far as the caller may know that."""
    own, told = shares["own"], []
    if gpus := shares["cluster"]["total"]["gpus"]:
        held, free = (shares["cluster"][part]["gpus"] for part in ("held", "free"))
        rest = f", {gpus - held - free} on workers that have no free slot or take no jobs" * (gpus > held + free)
        told.append(f"the cluster has {counted(gpus, 'GPU')}: {held} held, {free} free{rest}")
    limit = own and _text({key: most for key, most in own["limit"].items() if most is not None})
    if own and (gpus or limit):
        told.append(f"you hold {_holding(own)}, and {f'your limit is {limit}' if limit else 'you have no limit'}")
    others = [it for it in shares["clients"] if it["held"]["gpus"] and it != own]
    names = [f"{it['client'] or 'jobs without a token'} {it['held']['gpus']}{_load(it)}" for it in others]
    if own and names:
        told.append(f"GPUs of others: {', '.join(names[:10])}{', and more' * (len(names) > 10)}")
    return told


def _load(share: Mapping[str, Any]) -> str:
    return "" if share.get("gpu_percent") is None else f" ({share['gpu_percent']}% busy)"


def _holding(share: Mapping[str, Any]) -> str:
    held, preemptible = (
        {key: share[part][key] for key in _UNITS if share[part][key]} for part in ("held", "preemptible")
    )
    return (_text(held) or "nothing") + (f" ({_text(preemptible)} preemptible)" if preemptible else "")


def _text(amounts: Mapping[str, float]) -> str:
    return " and ".join(counted(amounts[key], unit) for key, unit in _UNITS.items() if key in amounts)
