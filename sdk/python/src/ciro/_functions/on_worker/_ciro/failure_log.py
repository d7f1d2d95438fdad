"""Writes the failures of a job's calls to its log, for readers who do not use Python.

The texts are those of the result, so they have no secrets. Each line begins with `PREFIX`, by which the client tells
it from a print.
"""

from __future__ import annotations

import contextlib
import json

from . import prints

PREFIX = "[failed call] "
# The log has so many different failures, and so many characters from each end of one.
FAILURES_MAX = 10
END_CHARS = 3000


def write(results: list[bytes]) -> None:
    """`results` has the JSON of each call."""
    calls_by_text: dict[str, list[int]] = {}
    for number, result in enumerate(results, 1):
        if result.startswith(b'{"error"'):
            calls_by_text.setdefault(shortened(json.loads(result)["error"][2]), []).append(number)
    failures, lines = list(calls_by_text.items()), list[str]()
    for text, (first, *others) in failures[:FAILURES_MAX]:
        more = f", and {len(others)} more in the same way" if others else ""
        lines += [f"Call {first} of {len(results)} in this job has failed{more}:", *text.splitlines()]
    if left_out := sum(len(calls) for _, calls in failures[FAILURES_MAX:]):
        lines.append(f"The log leaves out {left_out} more. The job's result has all failures.")
    # The function may have closed standard error.
    with contextlib.suppress(OSError):
        prints.write("".join(f"{PREFIX}{line}\n" for line in lines).encode(errors="backslashreplace"))


def shortened(text: str) -> str:
    return text if len(text) <= 2 * END_CHARS else f"{text[:END_CHARS]}\n…\n{text[-END_CHARS:]}"
