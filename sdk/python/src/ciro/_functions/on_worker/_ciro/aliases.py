"""Makes one object again of what `from settings import PARAMS` has named twice.

The function's pickle has a copy with the client's content, and the imported module has its own object. That gets the
content, and the function gets that object.
"""

from __future__ import annotations

import importlib
from typing import Any

from .own_code import is_own


def join(namespace: dict[str, Any], name: str, module: str, attribute: str) -> None:
    copy, own = namespace.get(name), vars(importlib.import_module(module)).get(attribute)
    if copy is None or own is None or copy is own or type(copy) is not type(own):
        return
    if isinstance(own, dict | set):
        content = copy.copy()
        own.clear()
        own.update(content)
    elif isinstance(own, list):
        own[:] = copy
    elif not (is_own(type(own)) or type(own).__name__ in ("Namespace", "SimpleNamespace")) or hasattr(own, "__slots__"):
        return
    getattr(own, "__dict__", {}).update(getattr(copy, "__dict__", {}))
    namespace[name] = own
