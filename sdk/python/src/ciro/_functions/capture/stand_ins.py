"""The values that a worker replaces with its own: the environment, generators, markers, and Windows paths."""

import functools
import hashlib
import importlib
import ntpath
import os
import pathlib
import pickle
import posixpath
import random
import sys
import types
from typing import Any

# The modules that define remote functions. They may be scripts, so a worker imports them only if other modules do.
defining_modules: set[str] = set()

# `from random import random` is a method of the first.
_OF_PROCESS = [("random", "_inst"), ("numpy.random.mtrand", "_rand"), ("os", "environ"), ("os", "environb")]
_GENERATORS = [("random", "Random"), ("numpy.random", "Generator"), ("numpy.random", "RandomState")]
_WINDOWS_NAMES = {id(it): name for name, it in vars(ntpath).items() if callable(it) and hasattr(posixpath, name)}


def reduce(value: object) -> Any:
    """NotImplemented for any other value."""
    for module, name in _OF_PROCESS:
        if module in sys.modules and value is vars(sys.modules[module]).get(name):
            return getattr, (sys.modules[module], name)
    if type(value) is object and (holder := holder_of(value)):
        return getattr, holder
    return _reduce_of_windows(value) if os.name == "nt" else NotImplemented


@functools.lru_cache(1024)
def holder_of(marker: object) -> tuple[types.ModuleType, str] | None:
    """The importable module that has this bare object, and its name there. A copy would be another marker."""
    for name, module in list(sys.modules.items()):
        if type(module) is types.ModuleType and not name.startswith("__") and name not in defining_modules:
            if found := [key for key, it in list(vars(module).items()) if it is marker]:
                return module, found[0]
    return None


def _reduce_of_windows(value: object) -> Any:
    if isinstance(value, pathlib.WindowsPath):
        return pathlib.PosixPath, (value.as_posix(),)
    if value is ntpath:
        return importlib.import_module, ("posixpath",)
    if name := _WINDOWS_NAMES.get(id(value)):
        return getattr, (posixpath, name)
    return NotImplemented


def state_of_generator(value: object) -> bytes | None:
    """A digest that is equal for generators which draw the same numbers. None for any other value."""
    kinds = tuple(getattr(sys.modules[module], name) for module, name in _GENERATORS if module in sys.modules)
    if not isinstance(value, kinds) or isinstance(value, random.SystemRandom):
        return None
    return hashlib.sha256(pickle.dumps(value.getstate() if isinstance(value, random.Random) else value)).digest()
