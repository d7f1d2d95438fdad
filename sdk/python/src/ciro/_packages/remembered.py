"""Small JSON files in the cache of packages, which spare a run the reading of unchanged sources and installations."""

import json
from typing import Any

from . import cache


def load(name: str) -> Any:
    """None if there is no such file, or if a crash has damaged it."""
    try:
        return json.loads(cache.use(name).read_bytes())
    except (FileNotFoundError, ValueError):
        return None


def store(name: str, value: object) -> None:
    with cache.draft() as draft:
        (draft / name).write_text(json.dumps(value))
        (draft / name).replace(cache.directory() / name)
