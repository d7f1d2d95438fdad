"""A backend of joblib for an executor. Only `Executor.joblib` imports this, because joblib is optional."""

import operator
import os
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import joblib
from joblib.parallel import BACKENDS, ParallelBackendBase, SequentialBackend

from .._errors import OR_RUN
from .executor import Executor
from .warned import Warned

# The tasks are the argument, so that all of them count as calls of one function.
_RUN = operator.methodcaller("__call__")
_PROCESSES = {name: it for name, it in BACKENDS.items() if name in ("loky", "multiprocessing")}
_STAYS = "a Parallel without n_jobs, or one that names a backend, runs on this machine: use pool.joblib(n_jobs=-1)"


class Backend(ParallelBackendBase):  # type: ignore[misc]
    supports_retrieve_callback = supports_timeout = supports_inner_max_num_threads = True
    # An estimator without `n_jobs` stays where it is called, as with joblib's own processes.
    default_n_jobs = 1

    def __init__(self, executor: Executor, warned: Warned | None) -> None:
        super().__init__(nesting_level=0)
        self._executor, self._pid, self.warned, self.is_used = executor, os.getpid(), warned, False

    def configure(self, n_jobs: int | None = 1, parallel: object = None, **options: object) -> int:
        if options.get("initializer"):
            raise TypeError(f"joblib runs no initializer on workers: call a function with @functools.cache.\n{OR_RUN}")
        # Estimators have a subclass, and use it all the time for small steps.
        if n_jobs == 1 and type(parallel) is joblib.Parallel and self.warned:
            self.warned.once("joblib", _STAYS)
        return self.effective_n_jobs(n_jobs)

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        # A forked child cannot use the executor, so it runs the tasks itself, as with joblib's own backends.
        if os.getpid() != self._pid:
            return 1
        wanted = 1 if n_jobs is None else n_jobs
        # With 1, joblib would run the tasks here.
        return wanted if wanted > 0 else max(self._executor._max_workers + 1 + wanted, 2)

    def start_call(self) -> None:
        # The tasks of this `Parallel` may be long, although those of the last one were short.
        self._executor._forget_time_of(_RUN)

    def submit(self, func: Callable[[], Any], callback: Callable[[Future[Any]], None] | None = None) -> Future[Any]:
        self.is_used = True
        future = self._executor._submit(_RUN, (func,), {}, owner=getattr(callback, "parallel", self))
        if callback:
            future.add_done_callback(callback)
        return future

    # The name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, future: Future[Any]) -> Any:
        return future.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Several `Parallel` may share this backend. The one that calls has marked itself."""
        self._executor._abort(lambda owner: owner is self or getattr(owner, "_aborting", False))

    def get_nested_backend(self) -> tuple[object, None]:
        return SequentialBackend(nesting_level=1), None


class Config(joblib.parallel_config):  # type: ignore[misc]
    """With `n_jobs`, the workers also take the place of the backends with local processes."""

    def __init__(self, executor: Executor, n_jobs: int | None, warned: Warned) -> None:
        self._backend = Backend(executor, warned if n_jobs is None else None)
        self._replaced = {} if n_jobs is None else _PROCESSES
        super().__init__(self._backend, **({} if n_jobs is None else {"n_jobs": n_jobs}))
        BACKENDS.update(dict.fromkeys(self._replaced, lambda **_: self._backend))

    def __exit__(self, kind: object, *_: object) -> None:
        self.unregister()
        if self._backend.warned and not self._backend.is_used and not kind:
            self._backend.warned.once("joblib", _STAYS)

    def unregister(self) -> None:
        super().unregister()
        BACKENDS.update(self._replaced)
