"""The standard input of `ciro run`.

Invariant: it is never read through its descriptor, so its position stays, and a loop of the shell keeps its lines.
"""

import mmap
import os
import stat
from typing import IO, Literal, cast

Kind = Literal["empty", "sent", "unsent"]


def kind() -> Kind:
    """A terminal and /dev/null count as empty."""
    try:
        about = os.fstat(0)
    except OSError:
        return "empty"
    if stat.S_ISCHR(about.st_mode):
        return "empty"
    if not stat.S_ISREG(about.st_mode) or os.lseek(0, 0, os.SEEK_CUR):
        return "unsent"
    return "sent" if about.st_size else "empty"


def size() -> int:
    return os.fstat(0).st_size


def opened() -> IO[bytes]:
    """The file, with a position of its own."""
    return cast(IO[bytes], mmap.mmap(0, 0, access=mmap.ACCESS_READ))
