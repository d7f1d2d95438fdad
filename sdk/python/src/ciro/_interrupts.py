"""Tells whoever stops waiting that the jobs continue, and how to fetch or cancel them.

Invariants

* Only the outermost wait speaks. The package's own tasks inherit that they are inside one, so they end in silence.
* The blocking client speaks in its caller's thread, whose output a notebook shows below the interrupted cell.
"""

import asyncio
import contextlib
import contextvars
import dataclasses
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import TypeVar

from ._errors import ApiError, Unreachable
from ._transport import log

T = TypeVar("T")

_is_inside = contextvars.ContextVar("is_inside_a_wait", default=False)
# The attribute of an interruption that has its message until the outermost wait logs it.
_UNSAID = "_ciro_unsaid"


@dataclasses.dataclass
class Notice:
    """`fetch` and `cancel` are code that works in any process, with a client named `client`."""

    ids: list[str]
    key: str
    fetch: str
    cancel: str
    more: str = ""
    was_told: bool = False

    def __str__(self) -> str:
        jobs = f"{len(self.ids) or 'some'} jobs were submitted, and the unfinished ones continue"
        if len(self.ids) == 1:
            jobs = f"job {self.ids[0]} continues to its end"
        first = f"{jobs}. With a client of this cluster, in any process:"
        return "\n".join([first, f"  fetch:  {self.fetch}", f"  cancel: {self.cancel}", self.more]).rstrip()


def cancel_by_key(key: str) -> str:
    return f"client.jobs({key!r}).cancel()"


def name_jobs(error: BaseException, accepted: list[str], key: str, note: str) -> None:
    """Adds the jobs that continue to an exception of any type. An interruption must then pass through `waiting`."""
    vars(error).update(accepted=accepted, key=key)
    if not isinstance(error, Exception):
        # The traceback of an interruption is often not shown.
        vars(error)[_UNSAID] = note
    elif hasattr(error, "add_note"):
        error.add_note(note)
    elif accepted:
        log.warning("%s", note)


def name_submitted(error: BaseException, accepted: list[str], key: str, again: str, cancel: str) -> None:
    """For a submission that has not come to its end. `again` is the call that continues it."""
    jobs = f"{len(accepted)} jobs were" if accepted else "a job may have been"
    if len(accepted) == 1:
        jobs = f"job {accepted[0]} was"
    name_jobs(error, accepted, key, f"{jobs} accepted, and not cancelled: {again} continues, and {cancel} cancels")


@contextlib.contextmanager
def inside_a_wait() -> Iterator[None]:
    token = _is_inside.set(True)
    try:
        yield
    finally:
        # The garbage collector closes a forgotten coroutine in another context.
        with contextlib.suppress(ValueError):
            _is_inside.reset(token)


@contextlib.contextmanager
def waiting(notice_of: Callable[[], Notice | None] = lambda: None) -> Iterator[None]:
    """Must not enclose a `yield` or the user's code. Without a notice, it logs what `name_jobs` has noted."""
    if _is_inside.get():
        yield
        return
    try:
        with inside_a_wait():
            yield
    except BaseException as error:
        if leaves_jobs(error) and (notice := notice_of()):
            _name(error, notice)
        if note := vars(error).pop(_UNSAID, None):
            log.warning("%s", note)
        raise


def leaves_jobs(error: BaseException) -> bool:
    """Whether this ends a wait without telling anything about its jobs, as an outage or an expired token does."""
    if isinstance(error, ApiError):
        return error.status >= 500 or error.status == 401
    return isinstance(error, KeyboardInterrupt | asyncio.CancelledError | Unreachable)


def _name(error: BaseException, notice: Notice) -> None:
    # One Ctrl-C may cancel a task for each job of a map, and `asyncio.wait_for` cancels one at each timeout.
    if isinstance(error, asyncio.CancelledError) and notice.was_told:
        vars(error).update(accepted=notice.ids, key=notice.key)
        return
    notice.was_told = True
    name_jobs(error, notice.ids, notice.key, str(notice))


def each(items: Iterator[T], notice_of: Callable[[], Notice], has_unfinished: Callable[[], bool]) -> Iterator[T]:
    """Waits for each item. Ctrl-C in the body of a loop arrives here only as the loop's early end, as `break` does."""
    while True:
        with waiting(notice_of):
            try:
                item = next(items)
            except StopIteration:
                return
        try:
            yield item
        except GeneratorExit:
            _tell_of_early_end(notice_of(), has_unfinished())
            raise


async def each_async(
    items: AsyncGenerator[T, None], notice_of: Callable[[], Notice], has_unfinished: Callable[[], bool]
) -> AsyncGenerator[T, None]:
    """As `each`."""
    is_outermost = not _is_inside.get()
    async with contextlib.aclosing(items):
        while True:
            with waiting(notice_of):
                try:
                    item = await anext(items)
                except StopAsyncIteration:
                    return
            try:
                yield item
            except (GeneratorExit, asyncio.CancelledError):
                _tell_of_early_end(notice_of(), is_outermost and has_unfinished())
                raise


def _tell_of_early_end(notice: Notice, has_unfinished: bool) -> None:
    if has_unfinished and not notice.was_told:
        notice.was_told = True
        log.warning("%s", notice)
