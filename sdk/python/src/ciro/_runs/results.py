"""The table of a sweep: one row for each combination.

Invariant: a text of the user or of a worker stays text in a spreadsheet.
"""

import csv
import io
import math
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .._amounts import Currency
from .._errors import CiroError
from . import record, sweeps
from .directory import directory_for, record_in
from .record import Record
from .run import Run
from .screen import duration_text, plain

# By the names of the columns.
Row = dict[str, Any]
_OWN_COLUMNS = ("state", "seconds", "cost", "run", "directory")
_ALIASES = {"time": "seconds"}
_NUMBER = re.compile(r"[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?")
# In many countries a cell can also begin after a semicolon.
_FORMULA = re.compile(r"(^|[;\t\r\n])(?=[\s\"]*[-=+@\uff1d\uff0b\uff0d\uff20])")


def records_of(runs: Sequence[Run], into: Path | None, currency: Currency) -> list[Record]:
    """Each has the `path` of its files, if those are here."""
    records = []
    for part in sweeps.newest_parts(runs):
        directory = directory_for(part, into)
        fetched = record_in(directory)
        end = fetched.get("end") if fetched.get("has_ended") or part.has_neighbours() else None
        own = record.of(part, end, currency) | {"path": str(directory) if fetched else None}
        if part.has_neighbours() and part.run.error_code() == "exit_code" and not fetched:
            own["state"] = "unknown without its files"
        records.append(own)
    return records


def records_in(directory: Path, sweep: str) -> list[Record]:
    """For runs that the cluster no longer knows."""
    found = (record.read(path) | {"path": str(path)} for path in sorted(directory.glob("*")))
    return sorted((it for it in found if it.get("sweep") == sweep), key=lambda it: (len(it["name"]), it["name"]))


def rows_of(records: Sequence[Record]) -> list[Row]:
    """All have the same columns. A name that two columns would have gets a prefix."""
    values = {name: f"values.{name}" if name in _OWN_COLUMNS else name for it in records for name in it["values"]}
    taken = {*_OWN_COLUMNS, *values}
    metrics = {name: f"metrics.{name}" if name in taken else name for it in records for name in it["metrics"]}
    return [
        {column: it["values"].get(name) for name, column in values.items()}
        | {"state": it["state"], "seconds": it["seconds"], "cost": it["cost"]}
        | {column: it["metrics"].get(name) for name, column in metrics.items()}
        | {"run": it["name"], "directory": it["path"]}
        for it in records
    ]


def sort(rows: list[Row], name: str, is_reversed: bool) -> list[Row]:
    """Numbers come before texts, and a row without a value or with NaN is last in both directions."""
    names = {column.lower(): column for column in rows[0]}
    column = name if name in rows[0] else names.get(name.lower()) or _ALIASES.get(name.lower())
    if not column:
        raise CiroError("usage", f"the table has no column {name}", f"Its columns are: {', '.join(rows[0])}.")
    known = [row for row in rows if row[column] not in (None, "nan")]
    known.sort(key=lambda row: _key_of(row[column]), reverse=is_reversed)
    return known + [row for row in rows if row[column] in (None, "nan")]


def _key_of(value: Any) -> tuple[float, str]:
    is_number = not isinstance(value, str) or _NUMBER.fullmatch(value) or value in ("inf", "-inf")
    return (float(value), "") if is_number else (math.inf, value)


def as_text(rows: Sequence[Row], currency: Currency) -> list[list[str]]:
    """For people, with its headings."""
    columns = [name for name in rows[0] if name != "directory"]
    headings = {"state": "STATE", "seconds": "TIME", "cost": "COST", "run": "RUN"}

    def cell(name: str, value: Any) -> str:
        if value is None:
            return "-"
        if name == "seconds":
            return duration_text(value)
        if name == "cost":
            return currency.text(round(value * 10**currency.decimals))
        return f"{value:.6g}" if isinstance(value, float) else str(value)

    return [[headings.get(name, name) for name in columns], *([cell(it, row[it]) for it in columns] for row in rows)]


def as_csv(rows: Sequence[Row]) -> str:
    text = io.StringIO()
    lines = [list(rows[0]), *(list(row.values()) for row in rows)]
    csv.writer(text, lineterminator="\n").writerows([map(_without_formula, line) for line in lines])
    return text.getvalue()


def _without_formula(value: Any) -> Any:
    if not isinstance(value, str) or _NUMBER.fullmatch(value) or value == "-inf":
        return value
    return _FORMULA.sub(r"\1'", plain(value))
