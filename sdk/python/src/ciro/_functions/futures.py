"""The futures of an executor, which say after Ctrl-C that their jobs continue."""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from .._errors import without_our_frames
from .._interrupts import Notice, waiting


class TellingFuture(Future[Any]):
    def __init__(self, notice_of: Callable[[], Notice | None]) -> None:
        super().__init__()
        self._notice_of, self._waiters = notice_of, _Waiters(notice_of)

    @without_our_frames
    def result(self, timeout: float | None = None) -> Any:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if self.done():
            return super().exception()
        with waiting(self._notice_of):
            return super().exception(timeout)


class _Waiters(list[Any]):
    """`concurrent.futures.wait` and `as_completed` call no method of a future. They add a waiter with an event here."""

    def __init__(self, notice_of: Callable[[], Notice | None]) -> None:
        self._notice_of = notice_of

    def append(self, waiter: Any) -> None:
        # The caller holds the locks of all its futures, so nothing has set the event yet.
        if type(getattr(waiter, "event", None)) is threading.Event:
            waiter.event = _Event(self._notice_of)
        super().append(waiter)


class _Event(threading.Event):
    def __init__(self, notice_of: Callable[[], Notice | None]) -> None:
        super().__init__()
        self._notice_of = notice_of

    def wait(self, timeout: float | None = None) -> bool:
        with waiting(self._notice_of):
            return super().wait(timeout)
