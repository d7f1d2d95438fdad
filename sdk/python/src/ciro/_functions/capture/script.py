"""The text of the user's script or notebook."""

import linecache
import types


def texts_of(script: types.ModuleType) -> list[str]:
    """Its file, or the cells that have run."""
    path, cells = vars(script).get("__file__") or "", vars(script).get("_ih")
    if isinstance(cells, list):
        return [cell for cell in cells if isinstance(cell, str)]
    return ["".join(linecache.getlines(path))] if path.endswith(".py") else []
