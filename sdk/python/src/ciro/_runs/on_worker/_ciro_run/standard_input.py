"""The command's standard input: empty, the client's file, or one that cannot be read.

Many programs take a failed read for the end of their input. So the runner also finds out whether the command has tried.
"""

from __future__ import annotations

import os
import socket

from .plan import INPUT, Plan

UNSENT_NOTE = (
    "the command has read its standard input, which is sent only if it is a file at its start. "
    "Save it to a file and add <FILE, or add </dev/null"
)


class StandardInput:
    def __init__(self, plan: Plan, files: str) -> None:
        self._socket = _broken_socket() if plan["input"] == "unsent" else None
        path = os.path.join(files, INPUT) if plan["input"] == "sent" else os.devnull
        self.descriptor = self._socket.fileno() if self._socket else os.open(path, os.O_RDONLY)

    def was_missed(self) -> bool:
        """A read has taken the socket's error away."""
        return self._socket is not None and not self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)


def _broken_socket() -> socket.socket:
    """Its peer closes with an unread byte, so the first read fails with ECONNRESET."""
    kept, peer = socket.socketpair()
    kept.send(b"\0")
    peer.close()
    return kept
