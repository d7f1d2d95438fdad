"""Begins one task each second, whether or not the earlier ones have ended."""

import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import product
from random import Random

from ciro import Client, JobOptions

from work import MIX, Kind, Task

TASKS_AT_ONCE = 64
MAX_PRICE = 100_000


@dataclass
class Outcome:
    expected: dict[str, str] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    faults: list[str] = field(default_factory=list)


def run(clients: list[Client], worker: str, image: str, random: Random, seconds: int) -> Outcome:
    """Half of the tasks are bound to `worker`, so that it gets the same work in every quarter."""
    began = time.monotonic()
    started = []
    with ThreadPoolExecutor(TASKS_AT_ONCE) as pool:
        for second, (kind, is_bound) in zip(range(seconds), _rounds(random), strict=False):
            time.sleep(max(0, began + second - time.monotonic()))
            options: JobOptions = {"timeout_secs": 600, "max_price": MAX_PRICE}
            if is_bound:
                options["requirements"] = {"workers": {"only": [worker]}}
            task = Task(random.choice(clients), Random(random.getrandbits(64)), options, image, second // 60)
            started.append((kind, task, pool.submit(_fault_of, kind, task)))

    outcome = Outcome()
    for kind, task, future in started:
        outcome.expected |= task.expected
        outcome.counts[f"jobs of the kind {kind.__name__}"] += len(task.expected)
        outcome.counts.update(task.seen)
        if fault := future.result():
            outcome.faults.append(fault)
    return outcome


def _rounds(random: Random) -> Iterator[tuple[Kind, bool]]:
    tasks = list(product(Counter(MIX).elements(), [True, False]))
    while True:
        random.shuffle(tasks)
        yield from tasks


def _fault_of(kind: Kind, task: Task) -> str | None:
    try:
        kind(task)
    except Exception as error:
        fault = f"{kind.__name__} with the jobs {list(task.expected)}: {error!r}"
        print(fault)
        return fault
    return None
