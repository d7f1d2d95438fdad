"""The files that the client keeps for itself, such as its login and its caches.

Invariant: such a file appears whole, and only this user can read it.
"""

import contextlib
import hashlib
import json
import os
import tempfile
from pathlib import Path
from typing import Any


def cache_directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "ciro")


def name_for(*parts: object) -> str:
    """The name of a file that belongs to these JSON values."""
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:32]


def read_json(path: Path) -> Any:
    """None if the file cannot be read, or if a crash has damaged it."""
    try:
        return json.loads(path.read_bytes())
    except (OSError, ValueError):
        return None


def write_json(path: Path, value: object) -> None:
    """For a value that may be lost in a crash."""
    write(path, json.dumps(value).encode(), is_durable=False)


def write(path: Path, content: bytes, *, replaces: bool = True, is_durable: bool = True) -> None:
    """Without `replaces`, an existing file stays."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, draft = tempfile.mkstemp(dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            if is_durable:
                file.flush()
                os.fsync(descriptor)
        with contextlib.suppress(FileExistsError):
            (os.replace if replaces else os.link)(draft, path)
    finally:
        Path(draft).unlink(missing_ok=True)
