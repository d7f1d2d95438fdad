"""Ctrl-C while a run or a sweep is followed."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from .._errors import CiroError
from .._runs.screen import say
from .main import interrupt

T = TypeVar("T")


class Interrupts:
    """The first Ctrl-C asks for a cancel. The second one ends this process, and so does any after the run's end."""

    def __init__(self, name: str) -> None:
        self._name, self._loop = name, asyncio.get_running_loop()
        self.first = asyncio.Event()
        self.may_be_running = True
        signal.signal(signal.SIGINT, self._note)

    def _note(self, *_: object) -> None:
        self.end_at_next()
        self._loop.call_soon_threadsafe(self.first.set)

    async def cancel_when_asked(self, cancel: Callable[[], Awaitable[None]]) -> None:
        await self.first.wait()
        say(f"cancelling {self._name}; its files follow. Press Ctrl-C again to leave without them.")
        try:
            await cancel()
            self.may_be_running = False
        except CiroError as error:
            say(f"error: {self._name} was not cancelled: {error.detail}")

    async def unless_first(self, step: Coroutine[Any, Any, T]) -> T | None:
        """None if Ctrl-C comes before the step's end."""
        task, interrupted = asyncio.ensure_future(step), asyncio.ensure_future(self.first.wait())
        await asyncio.wait([task, interrupted], return_when=asyncio.FIRST_COMPLETED)
        interrupted.cancel()
        return None if task.cancel() else task.result()

    def end_at_next(self) -> None:
        signal.signal(signal.SIGINT, self._leave)

    def _leave(self, *_: object) -> None:
        signal.signal(signal.SIGINT, interrupt)
        running = f"{self._name} may still be running: `ciro cancel {self._name}` stops it. " * self.may_be_running
        say(f"{running}`ciro fetch {self._name}` gets its files.")
        interrupt()
