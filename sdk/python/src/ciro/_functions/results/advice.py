"""What helps when a function works at home, and fails on a worker."""

import re

from ..._errors import OR_RUN
from ..._packages.gpus import NO_KERNELS

MODELS = (
    'Call snapshot_download(NAME, local_dir="model") here, pass shared={"model": Path("model")}, and load it from '
    '"model" in a function with @functools.cache.'
)
_FILES = (
    'A worker does not have your files. Pass those that it reads in shared={"in": Path("in")}, and the directories '
    f'that it fills in writes=["out"]. Open them by relative paths.\n{OR_RUN}'
)
_BY_CODE = {
    "timeout": "timeout_secs counts for all calls of a job together: raise it, or lower batch.",
    "cancelled": "The same key gives the same jobs. The map's repeat_failed() runs these calls again.",
    "job_removed": "The function's repeat_failed(items, key=…) runs these calls again, and keeps the other results.",
    "out_of_memory": 'Reserve more memory, such as resources={"ram_mb": 4096}.',
}
# These also count in the exceptions that have caused the last one.
_BY_TRACEBACK = {
    r"bdb\.BdbQuit|pdb\.py.* in do_EOF": (
        "A worker has no terminal for breakpoint(). Call the function directly to debug it here."
    ),
    r"LocalEntryNotFoundError|couldn't connect to 'https://huggingface": f"A container has no network. {MODELS}",
    r"name resolution|Name or service not known|Network is unreachable": (
        "A container has no network. Pass the data in shared=, as a Path or a ciro.Url."
    ),
    r"no kernel image is available": NO_KERNELS,
}
_BY_SUMMARY = {
    r"^ModuleNotFoundError": f"Name its package in packages=[…] or in the file of requirements=.\n{OR_RUN}",
    r"Failed to find C compiler|InvalidCxxCompiler": 'The default image has no compiler: pass image="python:3.X".',
    r"cannot open shared object file": "The image lacks a system library: pass an image= that has it.",
    r"'function' object has no attribute '(remote|submit|map)'": "Jobs cannot start jobs: call the function directly.",
    r"^FileNotFoundError|^OSError: Cannot save file into a non-existent directory": _FILES,
    r"^PermissionError|^OSError: .*Read-only file system": (
        f'A call cannot write into shared= or outside its directory. Use writes=["out"], and relative paths.\n{OR_RUN}'
    ),
}


def advice_on(code: str, summary: str = "", traceback: str = "") -> str:
    """Empty if nothing is known."""
    return _BY_CODE.get(code) or _first(_BY_TRACEBACK, traceback) or _first(_BY_SUMMARY, summary)


def _first(advice: dict[str, str], text: str) -> str:
    return next((words for sign, words in advice.items() if re.search(sign, text)), "")
