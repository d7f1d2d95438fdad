"""Compares the last quarter of the samples with the second.

Running jobs add to every count for a moment, but a leak raises its lowest value. So counts are compared by their
minimum. Memory and disk rise and fall with snapshots and evictions, and are compared by their median.
"""

from dataclasses import dataclass
from statistics import median

from samples import STEADY, Sample

MIB = 1 << 20

# In a shorter run, retention and the caches are still filling in the second quarter.
JUDGED_FROM_SECS = 40 * 60

# A node keeps the newest 50 000 events, which an hour does not reach, and the idempotency keys of removed jobs.
BYTES_PER_EVENT = 1024

# A worker's log of results keeps the acknowledged ones until it has this size.
OUTBOX_BYTES = 4 * MIB

# The function of each minute stays in a worker's input cache: two files, and a tree of three entries for each client.
CACHED_FILES_PER_MINUTE = 8

# How far the minimum of a count may rise: by what one more kept process for each of the two clients holds.
COUNTS = {"open files": 8, "threads": 2, "child processes": 2}


@dataclass
class Row:
    name: str
    second: float
    last: float
    allowed: float

    def has_grown(self) -> bool:
        return self.last - self.second > self.allowed


def compare(samples: list[Sample], seconds: int) -> list[Row]:
    def quarter(number: int, name: str) -> list[int]:
        return [sample.values[name] for sample in samples if number - 1 <= 4 * sample.second / seconds < number]

    def count(name: str, allowed: float) -> Row:
        return Row(name, min(quarter(2, name)), min(quarter(4, name)), allowed)

    def size(name: str, explained: float = 0) -> Row:
        second, last = median(quarter(2, name)), median(quarter(4, name))
        return Row(f"{name}, MiB", second / MIB, last / MIB, (second * 0.05 + MIB + explained) / MIB)

    events = median(quarter(4, "events")) - median(quarter(2, "events"))
    rows = []
    for member in STEADY:
        is_node = member.startswith("node")
        rows.append(size(f"{member} memory", events * BYTES_PER_EVENT if is_node else 0))
        rows += [count(f"{member} {measure}", allowed) for measure, allowed in COUNTS.items()]
        rows.append(size(f"{member} disk", events * BYTES_PER_EVENT if is_node else OUTBOX_BYTES))
        files = f"{member} files on disk"
        cached = 0 if is_node else CACHED_FILES_PER_MINUTE * seconds // 120
        rows.append(count(files, 10 + min(quarter(2, files)) // 5 + cached))
    return [*rows, count("podman containers", 0)]


def table(rows: list[Row]) -> str:
    lines = [f"{'':28}{'second quarter':>16}{'last quarter':>14}{'may grow by':>13}"]
    for row in rows:
        lines.append(f"{row.name:28}{round(row.second, 1):16g}{round(row.last, 1):14g}{round(row.allowed, 1):13g}")
    return "\n".join(lines)
