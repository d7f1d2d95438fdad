"""Finds what a command has here and would lack on a worker: unsent files, exported variables, and the lab's data.

Invariants

* Only a path with files counts, and only if the command, or a file that the command uses, names it as an input.
* The usual directories for outputs do not count, unless an argument names something in one. A run starts fresh.
"""

import fnmatch
import glob
import itertools
import os
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from . import packages, readings, references
from .command_line import Placed
from .on_worker._ciro_run.plan import SHELL_SUFFIXES
from .own_view import Lab
from .packages.mentions import CONFIGURATIONS
from .readings import Reading
from .selection import Entry, Selection, name_of, shown

_OUTPUTS = re.compile(
    r"(\w+[-_])?(runs?|logs?|checkpoints?|outputs?)|results?|(out|outputs?|results?|logs?|runs?)[-_]\w[\w.-]*"
    r"|out|artifacts|wandb|mlruns|mlartifacts|multirun|tensorboard|tb|experiments|work_dirs?|saved|figures|plots|te?mp"
    r"|\.\w*cache|\.hydra|\.neptune|\.aim|.*\.egg-info|\.ipynb_checkpoints|\.idea|\.vscode",
    re.IGNORECASE,
)
_NO_INPUTS = (".log", ".pyc", ".example", ".sample", ".template", ".gitkeep", ".gitignore", ".DS_Store")
# They describe this machine, and a worker has its own.
_OF_MACHINE = re.compile(
    r"(CIRO|CONDA|CUDA|DYLD|LC|LD|NVIDIA|PYTEST|SLURM|SSH|XDG)_.*|(C|LIBRARY_|MAN|PKG_CONFIG_|PYTHON)?PATH|\w+_NUM_THREADS"
    r"|(HF_|JAVA_|TORCH_)?HOME|(HF|TRANSFORMERS|TRITON)\w*_CACHE\w*|(?i:(all|https?|no)_proxy)|(LOCAL)?APPDATA|COLUMNS"
    r"|DISPLAY|EDITOR|HOSTNAME|LANG|LINES|LOGNAME|OS|(OLD)?PWD|SHELL|SHLVL|(COLOR)?TERM|TE?MP(DIR)?|USER(NAME|PROFILE)?"
    r"|VIRTUAL_ENV|PYTHON(DONTWRITEBYTECODE|UNBUFFERED)"
)
# The search for a command's files follows these. All others count as used.
_FOLLOWED = (".py", ".ipynb", *SHELL_SUFFIXES, *CONFIGURATIONS)
_MATCHES_MAX = 1000
_COMMAND = "the command"


class Missing(NamedTuple):
    # A variable, or a path from the project's root.
    name: str
    is_variable: bool
    # The file that names it. Empty for data that only strangers may not read.
    named_in: str
    # That file is a tracked link or `.ciroignore`, and would have it sent.
    is_unconfirmed: bool = False


def find(
    root: Path, command: Placed, files: Selection, read: Mapping[str, Reading], settled: set[str]
) -> list[Missing]:
    """`settled` has the variables, and the paths from the root, that the user has passed or declined."""
    unsent = _Unsent(root, files, settled)
    exported = {name for name in os.environ if name not in settled and not _OF_MACHINE.fullmatch(name)}
    may_lack = unsent or any(not exported.isdisjoint(reading.variables) for reading in read.values())
    used = _used_files(root, command, files) if may_lack else []
    inline = "\n".join(word for word in command.words if re.search(r"[\s(]", word))
    readers = {shown(entry.name): read[entry.name].variables for entry in used if entry.name in read}
    readers[_COMMAND] = list(references.variables_in_shell(inline))
    variables = {name: file for file, names in readers.items() for name in exported.intersection(names)}

    namers = {shown(name): it for name, it in readings.paths_in(root, used).items()} if unsent else {}
    namers[_COMMAND] = list(references.paths_in_shell(inline))
    # Many projects have a directory with the name of that program.
    mentions = {path: file for file, named in namers.items() for path in named if path != "python"}
    paths = dict.fromkeys(unsent.withheld_data(command), "")
    paths.update((name, file) for path, file in mentions.items() for name in unsent.named_by(path))
    paths.update(dict.fromkeys(unsent.among_arguments(command), _COMMAND))
    tops = [Missing(name, False, file) for name, file in paths.items() if paths.keys().isdisjoint(_above(name))]
    unconfirmed = [Missing(shown(name), False, file, True) for name, file in files.unconfirmed.items()]
    tops += [it for it in unconfirmed if it.name not in settled and it.name not in paths]
    return sorted([*(Missing(name, True, file) for name, file in variables.items()), *tops])


def lab_paths(root: Path, command: Placed, files: Selection, lab: Lab, declined: Iterable[str]) -> dict[str, str]:
    """Maps each path in the lab's directories that the command's code reads to a file that names it."""
    if not lab.directories:
        return {}
    unwanted = Lab(tuple(posixpath.normpath(it) for it in declined))
    found: dict[str, list[str]] = {}
    for name, paths in readings.absolute_paths_in(root, files.code).items():
        if wanted := [path for path in paths if lab.directory_of(path) and not unwanted.directory_of(path)]:
            found[name] = wanted
    used = _used_files(root, command, files) if found else []
    return {path: shown(entry.name) for entry in used for path in found.get(entry.name, [])}


def _used_files(root: Path, command: Placed, files: Selection) -> list[Entry]:
    """Those that the command names come last."""
    code = list(filter(Entry.is_file, files.code))
    named = {name_of(path, root) for path in command.named}
    found = packages.files_used_by(root, Path.cwd(), command.words, [entry.path for entry in code])
    used = [it for it in code if it.name in named or not it.name.endswith(_FOLLOWED) or shown(it.name) in found]
    return sorted(used, key=lambda entry: entry.name in named)


def _above(name: str) -> Iterator[str]:
    while name := name.rpartition("/")[0]:
        yield name


class _Unsent:
    """The paths that stay here although no pattern of the user names them. Names begin at the project's root."""

    def __init__(self, root: Path, files: Selection, settled: set[str]) -> None:
        self._root, self._files, self._settled = root, files, settled
        self._all = {name for name in map(shown, files.unsent) if not name.endswith(_NO_INPUTS)}
        parents = {name: name.rpartition("/")[0] for name in self._all - settled}
        open_parents = {it for it in set(parents.values()) if not self._is_output(it) and not self._is_settled(it)}
        candidates = (name for name, parent in parents.items() if parent in open_parents)
        self._inputs = {name for name in candidates if not _OUTPUTS.fullmatch(name, name.rfind("/") + 1)}
        self._holders = {it for parent in {parents[name] for name in self._inputs} for it in _above(f"{parent}/")}
        self._by_last_part: dict[str, list[str]] = {}
        for name in self._inputs | self._holders:
            self._by_last_part.setdefault(name.rpartition("/")[2], []).append(name)
        starts = ("", Path.cwd().relative_to(root).as_posix())
        self._near = [name for name in self._inputs | self._holders if name.rpartition("/")[0] in starts]

    def __bool__(self) -> bool:
        return bool(self._inputs)

    def named_by(self, path: str) -> set[str]:
        """The program may put any directory before the path."""
        first, _, rest = path.partition("/")
        if "*" in first:
            starts = [name for name in self._near if fnmatch.fnmatchcase(name.rpartition("/")[2], first)]
        else:
            starts = self._by_last_part.get(first, [])
        found = set()
        for start in starts:
            pattern = posixpath.join(glob.escape(start), rest).rstrip("/")
            for match in itertools.islice(glob.iglob(pattern, root_dir=self._root), _MATCHES_MAX):
                found.add(self._to_send_for(match.replace(os.sep, "/"), is_one_of_many="*" in path))
        return found - {""}

    def _to_send_for(self, name: str, is_one_of_many: bool) -> str:
        """Empty if the run lacks nothing there."""
        if self._is_output(name) or self._is_settled(name):
            return ""
        if top := next((it for it in [name, *_above(name)] if it in self._inputs), ""):
            parent = posixpath.dirname(top)
            is_in_set = is_one_of_many and top == name and parent and not self._has_source(parent)
            return (parent if is_in_set else top) if self._has_files(name) else ""
        if name not in self._holders or self._has_source(name):
            return ""
        return name if any(self._has_files(it) for it in self._inputs if it.startswith(f"{name}/")) else ""

    def among_arguments(self, command: Placed) -> Iterator[str]:
        """An argument also counts in a directory for outputs, as in `--resume runs/a/last.pt`."""
        for name in self._arguments(command, are_written=False):
            is_unsent = not self._all.isdisjoint([name, *_above(name)])
            is_output = _OUTPUTS.fullmatch(name.rpartition("/")[2])
            if is_unsent and not is_output and not self._is_settled(name) and self._has_files(name):
                yield name
            elif holder := self._to_send_for(name, is_one_of_many=False):
                yield holder

    def withheld_data(self, command: Placed) -> list[str]:
        written = set(self._arguments(command, are_written=True))
        names = [shown(name) for name in self._files.withheld if shown(name) not in written]
        inputs = [name for name in names if not self._is_output(name) and not self._is_settled(name)]
        return [name for name in inputs if any(self._has_files(it) for it in self._all if name in [it, *_above(it)])]

    def _arguments(self, command: Placed, are_written: bool) -> Iterator[str]:
        named = set(command.named)
        assignments = [f"{name}={value}" for name, value in command.env.items()]
        for previous, word in itertools.pairwise(["", *assignments, *command.words]):
            option, _, value = ("", "", word) if os.path.lexists(word) else word.partition("=")
            path = Path(os.path.abspath(value))
            before = option or (previous if previous.startswith("-") and "=" not in previous else "")
            if value and path in named and references.is_written(f" {before} ") == are_written:
                yield shown(name_of(path, self._root))

    def _is_output(self, name: str) -> bool:
        return any(map(_OUTPUTS.fullmatch, name.split("/")))

    def _is_settled(self, name: str) -> bool:
        return name in self._settled or not self._settled.isdisjoint(_above(name))

    def _has_source(self, directory: str) -> bool:
        """Then the code names it as a package, and not as a set of files."""
        return (self._root / directory / "__init__.py").exists()

    def _has_files(self, name: str) -> bool:
        path = self._root / name
        below: Iterable[str] = (file for _, _, files in os.walk(path) for file in files)
        return path.is_file() or any(not file.endswith(_NO_INPUTS) for file in below)
