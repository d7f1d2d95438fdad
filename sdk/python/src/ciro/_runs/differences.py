"""Warns of what a command has here and lacks on a worker, where the lack would change its result without an error."""

import os
import re
import stat
from collections.abc import Iterable
from pathlib import Path

from .command_line import Placed
from .on_worker._ciro_run.names import some
from .screen import say
from .selection import Entry, Selection

_SOURCE_BYTES_MAX = 256 << 10
_IN_PYTHON = re.compile(rb"""(?:environ(?:\.get)? ?[\[(]|getenv ?\()\s*["'](\w+)""")
_IN_SHELL = re.compile(rb"\$[{(]?([A-Z]\w*)")
_IN_HYDRA = re.compile(rb"oc\.env:(\w+)")
_READERS = {".py": _IN_PYTHON, ".sh": _IN_SHELL, "Makefile": _IN_SHELL, ".yaml": _IN_HYDRA, ".yml": _IN_HYDRA}
# They describe this machine, and a worker has its own.
_OF_MACHINE = re.compile(
    r"(CIRO|CONDA|CUDA|LC|SSH|XDG)_.*|\w*PATH|HOME|HOSTNAME|LANG|LOGNAME|(OLD)?PWD|SHELL|TERM|TMPDIR|USER|VIRTUAL_ENV"
)
_COMPARE_TIMES = ("make", "gmake", "snakemake")


def warn(command: Placed, files: Selection, secrets: Iterable[str]) -> None:
    passed = {*command.env, *secrets}
    unsent = {name for name in os.environ if name not in passed and not _OF_MACHINE.fullmatch(name)}
    if names := sorted(unsent & {name for entry in files.code for name in _variables_of(entry)}):
        say(f"warning: the code reads {some(names)}, which the run does not get. Pass them with --env or --secret.")
    if _has_input():
        say("warning: the run does not get the standard input. Put that into a file of the project.")
    if (program := Path(command.words[0]).name) in _COMPARE_TIMES and any(files.data.values()):
        say(f"warning: data files do not keep their times, so {program} cannot tell whether a target is older than one")


def _variables_of(entry: Entry) -> list[str]:
    name = entry.name.rpartition("/")[2]
    reader = _READERS.get(os.path.splitext(name)[1] or name)
    if not reader or not 0 < entry.size() <= _SOURCE_BYTES_MAX:
        return []
    return [found.decode() for found in reader.findall(Path(entry.path).read_bytes())]


def _has_input() -> bool:
    try:
        about = os.fstat(0)
    except OSError:
        return False
    return stat.S_ISFIFO(about.st_mode) or (stat.S_ISREG(about.st_mode) and about.st_size > 0)
