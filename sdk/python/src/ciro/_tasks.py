"""Runs many coroutines with a bound on how many run at once."""

import asyncio
import itertools
from collections import deque
from collections.abc import AsyncGenerator, Coroutine, Iterable
from typing import Any, TypeVar

T = TypeVar("T")


async def in_order(coroutines: Iterable[Coroutine[Any, Any, T]], at_once: int = 64) -> AsyncGenerator[T, None]:
    """Yields their results in their order. An error, or the end of the iteration, cancels those that still run."""
    tasks = map(asyncio.ensure_future, coroutines)
    running = deque(itertools.islice(tasks, at_once))
    try:
        while running:
            result = await running[0]
            running.popleft()
            running.extend(itertools.islice(tasks, 1))
            yield result
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
