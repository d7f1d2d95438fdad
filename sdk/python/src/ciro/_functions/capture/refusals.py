"""Refuses the values that stand for something on this machine, and names the way that works."""

import asyncio
import concurrent.futures
import sys
import types
from typing import Any

from ..._errors import CannotTravel

_LOADER = (
    "Load it on the worker, in a function with @functools.cache. Pass its files in shared=, and keep it loaded with "
    "keep_warm=60"
)
_MEMMAP = (
    "a writable numpy.memmap cannot go to a worker, whose writes would not reach its file. Return the values and write "
    'them here. If the call only reads it, open it with mode="r"'
)
_SHUFFLE = (
    "Dask shuffles through a local directory, and would lose rows on several workers. Build and compute the graph "
    'within `with dask.config.set({"dataframe.shuffle.method": "tasks"}):`, also for a bag. '
    "The executor needs trusted=True and pickle_results=True for that"
)
_CALL = "a call or a future cannot go to a worker: pass its .result()"
_CALLS = {"Call", "AsyncCall", "Calls", "AsyncCalls"}
_OF_PROCESSES = {f"multiprocessing.{it}" for it in ("synchronize", "queues", "sharedctypes", "heap", "managers")}
_NO_SHARING = "workers share no lock, queue or memory of multiprocessing. Return the values, and combine them here"


def check(value: Any) -> None:
    kind = value if isinstance(value, type) else type(value)
    package = str(kind.__module__).partition(".")[0]
    if (package, kind.__name__) in {("partd", "File"), ("dask", "maybe_buffered_partd")}:
        raise CannotTravel(_SHUFFLE)
    if kind is value:
        return
    if isinstance(value, concurrent.futures.Future | asyncio.Future) or (package == "ciro" and kind.__name__ in _CALLS):
        raise CannotTravel(_CALL)
    if kind.__module__ in _OF_PROCESSES:
        raise CannotTravel(_NO_SHARING)
    if package == "numpy" and _is_writable_memmap(value):
        raise CannotTravel(_MEMMAP)


def _is_writable_memmap(value: Any) -> bool:
    """Also a view of one. A copy has the class too, but no mode."""
    numpy, array = sys.modules["numpy"], value
    while isinstance(array, numpy.ndarray):
        if isinstance(array, numpy.memmap) and array.mode in ("r+", "w+"):
            return bool(value.flags.writeable)
        array = array.base
    return False


def check_graph_of_dask() -> None:
    """For a caller below Dask's scheduler. That submits task by task, so others would be paid before the refusal."""
    frame: types.FrameType | None = sys._getframe()
    while frame and (frame.f_globals.get("__name__"), frame.f_code.co_name) != ("dask.local", "get_async"):
        frame = frame.f_back
    known = frame.f_locals if frame else {}
    # The first tasks are enough.
    if known.get("state", {}).get("finished", True):
        return
    if any(isinstance(key, tuple) and str(key[0]).startswith(("partd-", "zpartd-")) for key in known.get("dsk", ())):
        raise CannotTravel(_SHUFFLE)


def of_variable(name: str, value: object, error: Exception) -> CannotTravel:
    if isinstance(error, CannotTravel):
        return CannotTravel(f"the function uses {name}: {error.args[0]}")
    is_file = type(value).__module__ in ("_io", "tempfile")
    advice = (
        "Return the text and write it here, or open the file in the function and use writes=" if is_file else _LOADER
    )
    return CannotTravel(f"the function uses {name}, which cannot go to a worker ({error}). {advice}")


def of_argument(name: str, error: Exception) -> CannotTravel:
    if isinstance(error, CannotTravel):
        return CannotTravel(f"{name}: {error.args[0]}")
    return CannotTravel(f"{name} cannot go to a worker ({error}). Pass plain values, and make it in the function")
