"""The futures of an executor. They say after Ctrl-C that their jobs continue, and note failures that nobody reads."""

import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from .._errors import CannotTravel, CiroError, RemoteError, without_our_frames
from .._interrupts import Notice, waiting
from .._transport import log

# Each keeps its executor alive, which therefore warns at the end of the program.
_unread: "dict[TellingFuture, BaseException]" = {}
# The executors of which the program has read a failure that a local pool would not have had.
_known_to_fail: "weakref.WeakSet[Any]" = weakref.WeakSet()


class TellingFuture(Future[Any]):
    def __init__(self, owner: object, notice_of: Callable[[], Notice | None]) -> None:
        super().__init__()
        self._notice_of, self._waiters = notice_of, _Waiters(notice_of)
        self.owner, self._is_wanted = owner, True

    @without_our_frames
    def result(self, timeout: float | None = None) -> Any:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if not self.done():
            with waiting(self._notice_of):
                super().exception(timeout)
        if (error := _unread.pop(self, None)) and is_of_cluster(error):
            _known_to_fail.add(self.owner)
        return super().exception()

    def cancel(self) -> bool:
        """Whoever calls this wants no result, also if it is too late. The iterator of `map` does at its early end."""
        self._is_wanted = False
        _unread.pop(self, None)
        return super().cancel()

    def set_exception(self, exception: BaseException | None) -> None:
        if exception is not None and self._is_wanted:
            _unread[self] = exception
        super().set_exception(exception)


def take_unread(owner: object) -> list[BaseException]:
    errors = [_unread.pop(future, None) for future in list(_unread) if future.owner is owner]
    return [error for error in errors if error is not None]


def is_known_to_fail(owner: object) -> bool:
    return owner in _known_to_fail


def report_unread(errors: list[BaseException], is_known: bool) -> None:
    """Raises an error, unless the program has handled one of this kind, or a local pool would be silent too."""
    of_cluster = list(filter(is_of_cluster, errors))
    for first in (of_cluster or errors)[:1]:
        cause, hint = (first.detail, first.hint) if isinstance(first, CiroError) else (str(first), "")
        calls = "1 call has" if len(errors) == 1 else f"{len(errors)} calls have"
        text = f"{calls} failed, and the program has not asked for the result. The first error is:\n{cause}"
        if of_cluster and not is_known:
            raise CiroError("unread_failures", text, hint)
        log.warning("%s", f"{text}\n{hint}".strip())


def is_of_cluster(error: BaseException) -> bool:
    """Whether the call would probably have succeeded here. An exception has a hint only in that case."""
    if isinstance(error, RemoteError):
        return error.code != "exception" or bool(error.hint)
    # A local pool ends its unfinished calls too, and a result that nobody reads need not arrive.
    is_harmless = isinstance(error, CiroError) and error.code in ("pool_ended", "result_differs")
    return isinstance(error, CiroError | CannotTravel) and not is_harmless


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
