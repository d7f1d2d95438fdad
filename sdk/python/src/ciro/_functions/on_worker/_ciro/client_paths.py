"""Lets fsspec, and so Dask, open the job's files by the absolute paths that they have at the client.

Invariant: only what is opened is redirected. A path in an argument or a result stays the client's.
"""

import functools
import importlib.util
import os
from typing import Any

from . import loading


@functools.cache
def redirect(files: str) -> None:
    if (names := loading.context().get("names_by_path")) is None or not importlib.util.find_spec("fsspec"):
        return
    from fsspec.implementations.local import LocalFileSystem

    strip = LocalFileSystem._strip_protocol

    def place_of(path: Any) -> Any:
        given = os.path.normpath(path.removeprefix("file://")) if isinstance(path, str) else ""
        known = max((it for it in names if f"{given}/".startswith(f"{it}/")), key=len, default=None)
        is_foreign = known is not None and not f"{given}/".startswith(f"{files}/")
        return strip(f"{files}/{names[known]}{given.removeprefix(known)}" if known and is_foreign else path)

    LocalFileSystem._strip_protocol = staticmethod(place_of)
