"""Checks where a command sets CUDA_VISIBLE_DEVICES.

With its own view, a run has only its own GPUs, and they count from 0. A higher number would silently leave the program
on the CPU. Without that view, any number could take another job's GPU.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from .._errors import CiroError
from .screen import counted, say

_VARIABLE = "CUDA_VISIBLE_DEVICES"
# The group has the numbers, if they are written out.
_SETS_IT = re.compile(rf"""^[^#\n]*?\b{_VARIABLE}(?:=|["']\]\s*=(?!=)\s*)["']?((?:\d+(?:, ?\d+)*)?)""", re.MULTILINE)
_HINT = "Remove it, and use --gpus: the run then sees only its own GPUs, numbered from 0."
_SCRIPT_BYTES_MAX = 1 << 20


def check(
    words: Sequence[str], variables: Mapping[str, str], named: Iterable[Path], gpus: int, has_own_views: bool
) -> bool:
    """Returns whether the run needs its own view. `named` are the files in the command."""
    values = [value for word in words for value in _SETS_IT.findall(word)]
    values += [variables[_VARIABLE]] if _VARIABLE in variables else []
    if problem := _problem_with(values, gpus, has_own_views):
        raise CiroError("gpu_variable", f"the command sets {_VARIABLE}, {problem}", _HINT)
    for script in filter(_is_script, named):
        lines = list(_SETS_IT.finditer(script.read_text("utf-8", "replace")))
        of_script = [line[1] for line in lines]
        certain = [line[1] for line in lines if gpus and not line[0].startswith((" ", "\t", "if "))]
        if problem := _problem_with(certain, gpus, has_own_views):
            raise CiroError("gpu_variable", f"{script.name} sets {_VARIABLE}, {problem}", _HINT)
        # An indented line may never run.
        if problem := _problem_with(of_script, gpus, has_own_views):
            say(f"warning: {script.name} sets {_VARIABLE}, {problem}. {_HINT}")
        values += of_script
    return bool(values) and has_own_views


def _problem_with(values: list[str], gpus: int, has_own_views: bool) -> str:
    if values and not has_own_views:
        return "which could take another job's GPU"
    names = [name.strip() for value in values for name in value.split(",")]
    lacking = [name for name in names if name not in ("", "-1") and not (name.isdecimal() and int(name) < gpus)]
    return f"but the run has {counted(gpus, 'GPU')}, and none with the number {lacking[0]}" if lacking else ""


def _is_script(path: Path) -> bool:
    return path.suffix in (".sh", ".py") and path.is_file() and path.stat().st_size <= _SCRIPT_BYTES_MAX
