"""Tells the user's own code from that of Python and of libraries."""

from __future__ import annotations

import sys
import types


def is_own_code(code: types.CodeType) -> bool:
    """The client has given each function of the script a file name such as `<train>`."""
    name = code.co_filename
    return "/.ciro-modules/" in name or (name.startswith("<") and " " not in name and name != "<string>")


def is_own(kind: type | types.FunctionType) -> bool:
    """Whether the class or the function is of the client's script or project, and not of a library."""
    module = sys.modules.get(kind.__module__)
    file = getattr(module, "__file__", "") or ""
    return module is None or module.__name__ == "__main__" or "/.ciro-modules/" in file
