"""The directory in which the client keeps packages. An entry appears whole, and then never changes."""

import contextlib
import hashlib
import json
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path


def directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "ciro", "packages")


def key(*parts: object) -> str:
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:32]


@contextlib.contextmanager
def draft() -> Iterator[Path]:
    directory().mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory()) as name:
        yield Path(name)


def keep(drafted: Path, name: str) -> None:
    """Another process may have been faster."""
    try:
        drafted.rename(directory() / name)
    except OSError:
        if not (directory() / name).exists():
            raise
