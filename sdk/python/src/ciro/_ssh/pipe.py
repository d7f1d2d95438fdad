"""Joins standard input and output to a job's SSH server, through a WebSocket to any node.

Memory is bounded in both directions, because each part is passed on before the next one is read.
"""

import asyncio
import contextlib
import os
import threading

import aiohttp

from .._errors import CiroError
from .._transport import BROKEN

_PART_BYTES = 256 << 10


async def join(socket: "aiohttp.ClientWebSocketResponse[bool]") -> None:
    """Returns when either side has ended the connection in order."""
    # No event loop can wait for standard input on Windows.
    threading.Thread(target=_send_input, args=[socket, asyncio.get_running_loop()], daemon=True).start()
    try:
        while (message := await socket.receive()).type == aiohttp.WSMsgType.BINARY:
            _write(message.data)
    except BrokenPipeError:
        return
    except BROKEN:
        raise CiroError("pipe_broken", "the node no longer answers", "The job continues: connect again.") from None
    if message.type != aiohttp.WSMsgType.CLOSE:
        raise CiroError("pipe_broken", "the connection to the node has broken", "The job continues: connect again.")
    if message.data != aiohttp.WSCloseCode.OK:
        raise CiroError("pipe_closed", f"the node has ended the connection: {message.extra}")


def _send_input(socket: "aiohttp.ClientWebSocketResponse[bool]", loop: asyncio.AbstractEventLoop) -> None:
    """The empty last part tells the end. A failure shows on the receiving side."""
    part = None
    with contextlib.suppress(OSError, RuntimeError, *BROKEN):
        while part != b"":
            part = os.read(0, _PART_BYTES)
            asyncio.run_coroutine_threadsafe(socket.send_bytes(part), loop).result()


def _write(data: bytes) -> None:
    """OpenSSH always reads, so this does not hold up the other direction."""
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(1, rest) :]
