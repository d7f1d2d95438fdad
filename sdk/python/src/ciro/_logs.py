"""The lines that a job prints. Offsets are the same on every node, so reading continues after a fail-over."""

import asyncio
import base64
import codecs
import contextlib
from collections.abc import AsyncGenerator
from typing import Any

from ._ends import FINAL
from ._errors import ApiError, CiroError
from ._transport import Transport

_TAIL_BYTES = 4096

# A longer line is cut into several.
_LINE_CHARS = 1 << 20


async def lines(transport: Transport, job_id: str, stream: str | None, follow: bool) -> AsyncGenerator[str, None]:
    """Without `follow`, of the newest attempt so far. With it, also of later attempts, until the job has ended."""
    job = await transport.call("GET", f"/jobs/{job_id}", {"consistency": "linearizable"})
    attempt = max(job["attempt"], 1)
    while True:
        # With redundancy there is only the log of the attempt whose result counts.
        query: dict[str, str | int] = {"attempt": attempt} if job["redundancy"] == 1 else {}
        try:
            async with contextlib.aclosing(_of_attempt(transport, job_id, query, stream, follow)) as merged:
                async for line in merged:
                    yield line
        except ApiError as error:
            # The attempt has not begun, or never ran.
            if error.code != "unknown_attempt" and not (follow and error.code in ("no_log", "log_unreachable")):
                raise
        if not follow or not query:
            return
        attempt += 1
        while job["attempt"] < attempt:
            if job["state"] in FINAL:
                return
            job = await transport.call("GET", f"/jobs/{job_id}", {"wait": "terminal", "timeout_secs": 1})
        # Standard output alone may be data.
        if stream != "stdout":
            yield f"--- attempt {attempt}"


def of_first_attempt(transport: Transport, job_id: str, stream: str | None) -> AsyncGenerator[str, None]:
    """As `lines` for a job that is known to have completed in its first attempt. That saves a request."""
    return _of_attempt(transport, job_id, {"attempt": 1}, stream, False)


def last_state(line: str) -> str:
    """A line as a terminal leaves it: a progress bar begins each state with a carriage return."""
    states = line.split("\r")
    return next((state for state in reversed(states) if state.strip()), states[0])


async def _of_attempt(
    transport: Transport, job_id: str, query: dict[str, str | int], stream: str | None, follow: bool
) -> AsyncGenerator[str, None]:
    for streams in [[stream]] if stream else [["merged"], ["stdout", "stderr"]]:
        readers = [_lines_of(transport, job_id, {**query, "stream": name}, follow) for name in streams]
        try:
            async with contextlib.aclosing(_merged(readers)) as merged:
                async for line in merged:
                    yield line
            return
        except ApiError as error:
            # The worker does not know the order of both streams.
            if streams != ["merged"] or error.code != "no_log":
                raise


async def tail(transport: Transport, job_id: str) -> str:
    """The end of standard error; empty if no worker has it."""
    try:
        query: dict[str, str | int] = {"stream": "stderr"}
        size = (await _part(transport, job_id, query))["size"]
        part = await _part(transport, job_id, {**query, "offset": max(0, size - _TAIL_BYTES)})
    except CiroError:
        return ""
    return base64.b64decode(part["data"]).decode(errors="replace")


async def _part(transport: Transport, job_id: str, query: dict[str, str | int], patience: float | None = 0) -> Any:
    return await transport.call("GET", f"/jobs/{job_id}/logs", {**query, "format": "json"}, patience=patience)


async def _lines_of(
    transport: Transport, job_id: str, query: dict[str, str | int], follow: bool
) -> AsyncGenerator[list[str], None]:
    decoder, rest, offset, size = codecs.getincrementaldecoder("utf-8")("replace"), "", 0, None
    while True:
        part = await _part(transport, job_id, {**query, "offset": offset, "follow": str(follow).lower()}, None)
        if part["offset"] > offset:
            rest += f"\n[{part['offset'] - offset} bytes were dropped]\n"
        offset = part["next_offset"]
        # A job may print faster than this reads.
        size = part["size"] if size is None else size
        is_last = part["ended"] or (not follow and offset >= size)
        *whole, rest = (rest + decoder.decode(base64.b64decode(part["data"]), is_last)).split("\n")
        if rest and (is_last or len(rest) > _LINE_CHARS):
            whole, rest = [*whole, rest], ""
        elif follow and "\r" in rest.strip("\r"):
            cut = rest.rstrip("\r").rindex("\r")
            whole, rest = [*whole, rest[:cut]], rest[cut:]
        yield [last_state(line) for line in whole]
        if is_last:
            return


async def _merged(readers: list[AsyncGenerator[list[str], None]]) -> AsyncGenerator[str, None]:
    """The lines of several readers, as they arrive."""
    reading = {asyncio.ensure_future(anext(reader, None)): reader for reader in readers}
    try:
        while reading:
            done, _ = await asyncio.wait(reading, return_when=asyncio.FIRST_COMPLETED)
            task = done.pop()
            reader = reading.pop(task)
            if (part := task.result()) is not None:
                reading[asyncio.ensure_future(anext(reader, None))] = reader
                for line in part:
                    yield line
    finally:
        for task in reading:
            task.cancel()
        await asyncio.gather(*reading, return_exceptions=True)
