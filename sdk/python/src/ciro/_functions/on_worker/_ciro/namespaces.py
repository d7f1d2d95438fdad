"""Names the globals of a script, so that a function and its arguments can share them. The client uses this too."""

from __future__ import annotations

# Marks globals that only have the name of the function's own, such as those of generated code.
IS_OTHER = "__ciro_other__"


def name_of(namespace: dict[str, object], file: object = None) -> object:
    """Only the pickles of version 0.6.0 and earlier have a file."""
    return namespace.get("__name__"), file, IS_OTHER in namespace
