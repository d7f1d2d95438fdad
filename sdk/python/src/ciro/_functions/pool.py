"""A `multiprocessing.Pool` whose tasks go to an executor. Its methods and results are those of the standard library.

Invariant: no result waits for ever, also after `terminate`.
"""

import functools
import itertools
import multiprocessing.pool
import queue
import sys
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any

from .._errors import CiroError
from .executor import Executor, to_end
from .futures import warn_of_unread

# The types of the standard library do not have its private names.
_standard: Any = multiprocessing.pool
_MAPS = {id(_standard.mapstar): map, id(_standard.starmapstar): itertools.starmap}
# The iterable of an `imap` may be endless. It is read at most so many tasks ahead for each job that may run.
_AHEAD = 1000
_ENDED = "pool_ended", "the pool has ended before this call", "Call close() and join(), or get() within `with`."


class Pool(multiprocessing.pool.Pool):
    """The `multiprocessing.Pool` that `Client.pool` returns, with all methods of that class."""

    def __init__(self, executor: Executor, initializer: Callable[..., object] | None, initargs: Iterable[Any]) -> None:
        self._executor, self._cache, self._state = executor, dict[int, Any](), _standard.RUN
        # With so many processes, a chunk has one item by default. A long one would outlast the timeout of its job.
        self._pool, self._taskqueue, arguments = range(sys.maxsize), queue.SimpleQueue[object](), tuple(initargs)
        # A cache lasts as long as the worker's process.
        self._start = initializer and functools.cache(lambda: initializer(*arguments))
        self._setting, self._room = threading.RLock(), threading.Semaphore(_AHEAD * executor._max_workers)
        self._errors, self._in_callback, self._processes = dict[int, list[BaseException]](), -1, executor._max_workers
        given = self._taskqueue, self._send, queue.SimpleQueue[None](), (), self._cache
        self._sender: Any = threading.Thread(target=_standard.Pool._handle_tasks, args=given, daemon=True)
        vars(self._sender).update(_state=_standard.RUN)
        self._sender.start()
        to_end.remove(executor)
        to_end.add(self)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._end(has_failed=kind is not None and not issubclass(kind, SystemExit))

    def close(self) -> None:
        """Takes no more calls."""
        self._state = _standard.CLOSE if self._state == _standard.RUN else self._state
        self._taskqueue.put(None)

    def join(self) -> None:
        """Waits for all calls, after `close` or `terminate`. It warns of failures that nobody has read."""
        if self._state == _standard.RUN:
            raise ValueError("Pool is still running")
        self._sender.join()
        self._executor._shut_down()
        self._end(has_failed=False)

    def terminate(self) -> None:
        """Cancels the unfinished calls and their jobs. Their results raise `pool_ended`."""
        with self._setting:
            self._state = self._sender._state = _standard.TERMINATE
            for job, result in [it for it in list(self._cache.items()) if it[0] != self._in_callback]:
                vars(result).update(_number_left=1, _error_callback=None)
                self._set(job, getattr(result, "_index", 0), CiroError(*_ENDED), hasattr(result, "get"))
        self.close()
        self._executor._shut_down(wait=False)
        self._executor.abort()

    def _end(self, has_failed: bool) -> None:
        """An error that was raised has a traceback. A program that fails shows its own."""
        if self._state != _standard.TERMINATE:
            self.terminate()
            unread = [errors[0] for errors in self._errors.values() if not any(it.__traceback__ for it in errors)]
            warn_of_unread([] if has_failed else unread)

    def _send(self, task: tuple[int, int, Any, Any, Any]) -> None:
        job, place, function, args, kwargs = task
        # The function of a chunk must be the executor's callable, or it would not share the initializer's globals.
        if mapper := _MAPS.get(id(function)):
            function, args = functools.partial(mapper, args[0][0]), args[0][1:]
            functools.update_wrapper(function, function.args[0], ["__name__"], [])
        self._room.acquire()
        function = (self._start, function) if self._start else function
        future = self._executor._submit(function, tuple(args), kwargs, owner=(job,) if mapper else None)
        future.add_done_callback(functools.partial(self._finish, job, place))

    def _finish(self, job: int, place: int, future: Future[Any]) -> None:
        self._room.release()
        with self._setting:
            if self._state != _standard.TERMINATE:
                self._set(job, place, future.exception() or future)

    def _set(self, job: int, place: int, outcome: BaseException | Future[Any], should_be_read: bool = True) -> None:
        result, self._in_callback = self._cache[job], job
        if isinstance(outcome, BaseException) and should_be_read and not getattr(result, "_error_callback", None):
            self._errors.setdefault(job, []).append(outcome.with_traceback(None))
        result._set(place, (True, outcome.result()) if isinstance(outcome, Future) else (False, outcome))
        self._in_callback = -1
