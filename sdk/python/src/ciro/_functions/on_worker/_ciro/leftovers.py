"""Finds what a job has left in its process that would harm the next job."""

from __future__ import annotations

import sys
import types
from collections.abc import Iterator

from .own_code import is_own_code

# The threads of an idle ThreadPoolExecutor, and those that manage process pools, wait in these functions.
IDLE_IN = "_worker"
MANAGES_POOL = "wait_result_broken_or_wakeup"


def has_closed_streams() -> bool:
    return any(getattr(stream, "closed", False) for stream in (sys.stdout, sys.stderr))


def has_working_threads() -> bool:
    """Those that run the user's code, and those that a program would wait for at its end, except for idle pools."""
    if not (threading := sys.modules.get("threading")):
        return False
    frames = sys._current_frames()
    for thread in threading.enumerate():
        codes = list(codes_of(frames.get(thread.ident))) if thread is not threading.current_thread() else []
        is_idle = not codes or codes[0].co_name == IDLE_IN or any(code.co_name == MANAGES_POOL for code in codes)
        is_awaited = not thread.daemon or isinstance(thread, threading.Timer)
        if any(map(is_own_code, codes)) or (is_awaited and not is_idle):
            return True
    return False


def codes_of(frame: types.FrameType | None) -> Iterator[types.CodeType]:
    while frame:
        yield frame.f_code
        frame = frame.f_back
