"""Prints tables, and among them that of the workers."""

import sys
from collections.abc import Mapping, Sequence
from typing import Any, TextIO

from .._amounts import Currency
from .._runs import results
from .._runs.offers import memory_text
from .._runs.run import time_of
from .._runs.screen import clock_text, counted, plain

_WORKER_HEADINGS = ["WORKER", "STATE", "GPUS", "HELD", "FREE", "MODEL", "GPU MEMORY", "PRICES PER HOUR", "DIRECTORIES"]
_PRICED = {"per_gpu": "GPU", "per_cpu": "CPU", "per_memory_gb": "GB"}


def print_table(rows: list[list[str]], stream: TextIO) -> None:
    rows = [[plain(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip(), file=stream)
    stream.flush()


def print_results(rows: Sequence[results.Row], currency: Currency) -> None:
    print_table(results.as_text(rows, currency), sys.stdout)


def print_workers(workers: Sequence[Mapping[str, Any]], currency: Currency, stream: TextIO) -> None:
    """`workers` are those of `GET /shares`. A column that is empty for all of them is left out."""
    rows = [_row(worker, currency) for worker in workers]
    used = [place for place in range(len(_WORKER_HEADINGS)) if any(row[place] for row in rows)]
    if rows:
        print_table([[row[place] or "-" for place in used] for row in [_WORKER_HEADINGS, *rows]], stream)


def _row(worker: Mapping[str, Any], currency: Currency) -> list[str]:
    total, held, free = (worker["usage"][part]["gpus"] for part in ("total", "held", "free"))
    prices = {unit: int((worker.get("hourly_prices") or {}).get(key, 0)) for key, unit in _PRICED.items()}
    return [
        worker["name"] or worker["id"][-8:],
        _state(worker),
        *map(str, [total + worker.get("owners_gpus", 0), held, free]),
        worker["gpu_model"],
        memory_text(worker["gpu_memory_mb"]) if worker.get("gpu_memory_mb") else "",
        ", ".join(f"{unit} {currency.text(price)}" for unit, price in prices.items() if price),
        " ".join(worker.get("directories", [])),
    ]


def _state(worker: Mapping[str, Any]) -> str:
    state = str(worker["state"])
    since = f" since {clock_text(time_of(worker['since']))}" if worker.get("since") else ""
    if state in ("online", "busy") and worker.get("owners_gpus"):
        return f"owner uses {counted(worker['owners_gpus'], 'GPU')}{since}"
    return state + since * (state == "offline")
