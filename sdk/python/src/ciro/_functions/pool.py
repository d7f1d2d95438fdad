"""A `multiprocessing.Pool` whose tasks go to an executor. Its methods and results are those of the standard library.

Invariants

* No result waits forever, also after `terminate`.
* A call has the globals that the script had when the pool was made, or is refused.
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
from .capture.script_globals import ScriptGlobals
from .executor import Executor, to_end
from .futures import is_of_cluster, report_unread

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
        self._globals = ScriptGlobals()
        given = self._taskqueue, self._send, queue.SimpleQueue[None](), (), self._cache
        self._sender: Any = threading.Thread(target=_standard.Pool._handle_tasks, args=given, daemon=True)
        vars(self._sender).update(_state=_standard.RUN)
        self._sender.start()
        to_end.remove(executor)
        to_end.add(self)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._end(has_failed=kind is not None and not issubclass(kind, SystemExit))

    def apply_async(self, func: Any, *args: Any, **kwargs: Any) -> Any:
        """As in a local pool. Like each `map`, it refuses a function whose globals have changed since the start."""
        return super().apply_async(self._captured(func), *args, **kwargs)

    def imap(self, func: Any, iterable: Iterable[Any], chunksize: int | None = 1, **more: Any) -> Any:
        """The results in order. It reads the iterable only some way ahead, so that may be endless."""
        return super().imap(self._captured(func, None if chunksize == 1 else map), iterable, chunksize, **more)

    def imap_unordered(self, func: Any, iterable: Iterable[Any], chunksize: int | None = 1, **more: Any) -> Any:
        """As `imap`, but in the order in which the calls finish."""
        captured = self._captured(func, None if chunksize == 1 else map)
        return super().imap_unordered(captured, iterable, chunksize, **more)

    def _map_async(self, func: Any, iterable: Iterable[Any], mapper: Any, *args: Any) -> Any:
        return _standard.Pool._map_async(self, self._captured(func, _MAPS[id(mapper)]), iterable, mapper, *args)

    def _captured(self, function: Any, mapper: Any = None) -> Any:
        """Runs in the caller's thread, which may change a global as soon as this method has returned."""
        # The function of a chunk must be the executor's callable, or it would not share the initializer's globals.
        if mapper:
            function = functools.update_wrapper(functools.partial(mapper, function), function, ["__name__"], [])
        function = (self._start, function) if self._start else function
        try:
            captured = self._executor._capture(function)
        except Exception:
            # As in a local pool, the result gets this error.
            return function
        self._globals.check(captured.pickling.captured.functions)
        return captured

    def close(self) -> None:
        """Takes no more calls."""
        self._state = _standard.CLOSE if self._state == _standard.RUN else self._state
        self._taskqueue.put(None)

    def join(self) -> None:
        """Waits for all calls, after `close` or `terminate`. It reports failures that nobody has read."""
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
            read = (it for errors in self._errors.values() for it in errors if it.__traceback__)
            report_unread([] if has_failed else unread, any(map(is_of_cluster, read)))

    def _send(self, task: tuple[int, int, Any, Any, Any]) -> None:
        job, place, function, args, kwargs = task
        if is_chunk := id(function) in _MAPS:
            function, args = args[0][0], args[0][1:]
        self._room.acquire()
        future = self._executor._submit(function, tuple(args), kwargs, owner=(job,) if is_chunk else None)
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
