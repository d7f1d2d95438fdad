"""Notes what the calls write outside the job's directory. Only the client knows whether it sees those files too.

What `tempfile` has made, and what is hidden in the home directory, is scratch or a cache, and gets no note.
"""

from __future__ import annotations

import contextlib
import os

NOTED_MAX = 20
TRACKED_MAX = 5000


class Outside:
    def __init__(self, root: str, home: str) -> None:
        self._job = os.path.realpath(root) + "/", os.path.realpath(f"{root}/outputs") + "/"
        self._unnoted = f"{root}/", "/dev/", "/proc/", "/sys/", f"{home.rstrip('/')}/."
        self._temporary: set[str] = set()
        # Whether the user's code has named the path.
        self._written: dict[str, bool] = {}

    def is_new(self, path: str) -> bool:
        """Whether a write to this absolute path needs a note."""
        if path in self._written or len(self._written) >= TRACKED_MAX or "/__pycache__" in path:
            return False
        # The files beside the user's modules are in the job's directory, but never come back.
        if "/.ciro-modules/" in path:
            return True
        if path.startswith(self._unnoted) or f"{os.path.realpath(path)}/".startswith(self._job):
            return False
        while path != os.path.dirname(path) and path not in self._temporary:
            path = os.path.dirname(path)
        return path not in self._temporary

    def add(self, path: str, is_named: bool) -> None:
        self._written[path] = is_named

    def add_temporary(self, path: str) -> None:
        self._temporary.add(os.path.abspath(path))

    def take(self, returned: set[str]) -> list[tuple[str, bool, int, int]]:
        """The path, whether it was named, the inode and the time of each file, and of each directory with entries."""
        found = []
        for path, is_named in sorted(self._written.items(), key=lambda it: not it[1]):
            with contextlib.suppress(OSError):
                about = os.lstat(path)
                if _has_lost_file(path, returned):
                    found.append((path, is_named, about.st_ino, about.st_mtime_ns))
            if len(found) == NOTED_MAX:
                break
        self._written = {}
        self._temporary = set(filter(os.path.lexists, self._temporary))
        return found


def _has_lost_file(path: str, returned: set[str]) -> bool:
    if os.path.isfile(path):
        return path not in returned
    return any(os.path.join(parent, name) not in returned for parent, _, names in os.walk(path) for name in names)
