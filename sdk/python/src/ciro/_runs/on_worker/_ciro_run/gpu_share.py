"""The variables by which several commands share the GPUs and CPUs of their run. A value of the user's stays."""

from __future__ import annotations

import contextlib
import re
import subprocess
from collections.abc import Collection

# The rest is for the context of each process, which no library counts.
_SHARED_MEMORY = 0.9
_OF_JAX = ("XLA_PYTHON_CLIENT_MEM_FRACTION", "XLA_CLIENT_MEM_FRACTION")
# PyTorch reads the first one that is set.
_OF_TORCH = ("PYTORCH_CUDA_ALLOC_CONF", "PYTORCH_ALLOC_CONF")
_TORCH_OPTION = "per_process_memory_fraction"
# An earlier one may refuse that option.
_TORCH_MIN = (2, 11)
_THREADS = "OMP_NUM_THREADS"
_ASK_VERSION = "from importlib.metadata import version; print(version('torch'))"


def divide(variables: dict[str, str], count: int, of_user: Collection[str]) -> None:
    fraction = f"{_SHARED_MEMORY / count:.4f}"
    if not any(name in variables for name in _OF_JAX):
        variables[_OF_JAX[0]] = fraction
    # Otherwise the first TensorFlow takes all memory.
    variables.setdefault("TF_FORCE_GPU_ALLOW_GROWTH", "true")
    name = next((name for name in _OF_TORCH if name in variables), _OF_TORCH[0])
    own = variables.get(name, "")
    if _TORCH_OPTION not in own and _torch_version(variables) >= _TORCH_MIN:
        variables[name] = ",".join(filter(None, [own, f"{_TORCH_OPTION}:{fraction}"]))
    if _THREADS not in of_user and variables.get(_THREADS, "").isdecimal():
        variables[_THREADS] = str(max(1, int(variables[_THREADS]) // count))


def _torch_version(variables: dict[str, str]) -> tuple[int, ...]:
    """Empty without PyTorch."""
    with contextlib.suppress(OSError):
        asked = subprocess.run(
            ["python", "-c", _ASK_VERSION], env=variables, capture_output=True, text=True, check=False
        )
        return tuple(map(int, re.findall(r"\d+", asked.stdout)[:2]))
    return ()
