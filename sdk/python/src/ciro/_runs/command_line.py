"""Makes the command of a run from the words that the user has typed, and refuses what could not work on a worker."""

import functools
import itertools
import os
import re
import shutil
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from .._errors import CiroError
from . import uv_run
from .combinations import Values, fill
from .own_view import BOTH_FIXES, Lab
from .packages.home import PYTHON, is_in_environment
from .references import is_written
from .screen import say
from .selection import Data
from .uv_run import UvRun

_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)
SECRET_NAME = re.compile(r"KEY|TOKEN|SECRET|PASS|CREDENTIAL|AUTH", re.IGNORECASE)
# Every worker has its own.
_OF_SYSTEM = re.compile(r"/+(|(dev|proc|sys|etc|usr|bin|sbin|lib|lib64)(/.*)?|tmp/?)")
_TEMPORARY = re.compile(r"(/var)?/tmp/[^/].*")
# A word that hardly means anything but a path.
_PLAIN_PATH = re.compile(r"/(?!opt/|work/)[\w.@+-]+/[\w.@+*/-]+")


class Command(NamedTuple):
    words: list[str]
    env: dict[str, str]
    # Set if it began with `uv run`.
    uv: UvRun | None


def parse(typed: Sequence[str]) -> Command:
    """A leading NAME=value sets a variable, and a leading `uv run` only chooses the packages."""
    words = list(typed)
    env: dict[str, str] = {}
    while words and (assignment := _ASSIGNMENT.fullmatch(words[0])):
        if env.setdefault(assignment[1], assignment[2]) != assignment[2]:
            raise CiroError("usage", f"the command gives {assignment[1]} two values", "Leave one of them out.")
        del words[0]
    uv = None
    if words[:2] == ["uv", "run"]:
        uv, words = uv_run.parse(words[2:])
    if words[1:2] == ["run"] and words[0] in ("conda", "mamba", "micromamba"):
        hint = "Activate that environment, and leave these words out."
        raise CiroError("usage", f"a worker has no named environments for `{words[0]} run`", hint)
    if not words:
        raise CiroError("usage", "the command is missing", "For example: ciro run python train.py")
    _check_program(words[0])
    return Command(words, env, uv)


def count_assignments(typed: Sequence[str]) -> int:
    return len(list(itertools.takewhile(_ASSIGNMENT.fullmatch, typed)))


def masked(assignment: str) -> str:
    """NAME=VALUE for others to read. A password that looks like any word is known only by its variable's name."""
    name, _, value = assignment.partition("=")
    return (
        f"{name}=..."
        if SECRET_NAME.search(name) and not re.fullmatch(r"[0-9.]{0,5}|true|false|\{.*\}", value)
        else assignment
    )


def filled(command: Command, values: Values) -> Command:
    words = [fill(word, values) for word in command.words]
    if words[0] != command.words[0]:
        hint = "The packages depend on it. Write: sh -c 'LINE'"
        raise CiroError("usage", "the command's first word cannot have a placeholder", hint)
    return Command(words, {name: fill(value, values) for name, value in command.env.items()}, command.uv)


def _check_program(program: str) -> None:
    if re.search(r"\s", program) and not os.path.exists(program):
        hint = "Leave out the quotes. For a line of shell, write: sh -c 'LINE'"
        raise CiroError("usage", "the command's first word has spaces, so it names no program", hint)
    if os.path.isfile(program) and not os.path.dirname(program) and not shutil.which(program):
        interpreter = "python" if program.endswith(".py") else "bash"
        raise CiroError("usage", f"{program} is no program on the PATH", f"Write: {interpreter} {program}")


def check_script(words: Sequence[str]) -> None:
    """A typing error would cost an upload and a wait."""
    if len(words) < 2 or not (PYTHON.fullmatch(words[0]) or words[0] in ("bash", "sh")):
        return
    if re.fullmatch(r"[\w.][\w./-]*\.(py|sh)", words[1]) and not os.path.exists(words[1]):
        raise CiroError("usage", f"there is no file {words[1]} in {Path.cwd()}")


def _is_own_program(path: str) -> bool:
    own = (os.path.dirname(sys.executable), sysconfig.get_path("scripts"))
    directory = os.path.realpath(os.path.dirname(os.path.abspath(path)))
    return is_in_environment(path) or directory in map(os.path.realpath, own)


class Placed(NamedTuple):
    words: list[str]
    env: dict[str, str]
    # The files and directories of the project that it names.
    named: list[Path]
    # The paths that it names in the lab's directories, and those in /tmp.
    of_lab: list[str]
    temporary: list[str]
    # The paths in the project that it writes to, each with its option.
    outputs: dict[Path, str]


def place(command: Command, root: Path, data: Sequence[Data], lab: Lab) -> Placed:
    """Makes the paths in a command relative, so that they mean the same on the worker."""
    return place_all([command], root, data, lab)[0]


def place_all(commands: Sequence[Command], root: Path, data: Sequence[Data], lab: Lab) -> tuple[Placed, list[Command]]:
    """For the commands of a sweep. The first result has the words and the paths of all of them, for checks."""
    program = commands[0].words[0]
    if os.path.dirname(program) and (_is_own_program(program) or PYTHON.fullmatch(os.path.basename(program))):
        program = program if _OF_SYSTEM.fullmatch(program) and not _is_own_program(program) else Path(program).name
    paths = _Paths(root, data, lab)
    in_word, relative = functools.cache(paths.in_word), functools.cache(paths.relative)
    program = program.removesuffix(".exe")
    first = in_word("", program) if os.path.dirname(program) else program
    placed = []
    for command in commands:
        words = [first, *(in_word(*pair) for pair in itertools.pairwise([program, *command.words[1:]]))]
        placed.append(Command(words, {name: relative(value, name) for name, value in command.env.items()}, command.uv))
    words, env = words_of_all(placed), placed[0].env
    # Such as in the line of `sh -c`, or in a list of paths.
    within = [path for text in [*words, *env.values()] for path in lab.paths_in(text)]
    return Placed(words, env, paths.named, within, paths.temporary, paths.outputs), placed


def words_of_all(commands: Sequence[Command]) -> list[str]:
    """The first command, and then each other word with the one before it, and each other variable."""
    first = commands[0]
    pairs = dict.fromkeys(pair for it in commands for pair in itertools.pairwise(it.words))
    variables = dict.fromkeys(item for it in commands for item in it.env.items())
    known = {*itertools.pairwise(first.words)}
    others = [word for pair in pairs if pair not in known for word in pair]
    return [*first.words, *others, *(f"{name}={value}" for name, value in variables if first.env[name] != value)]


def refusal_to_write(option: str, place: str) -> CiroError:
    """The `place` is in one of the lab's directories."""
    hint = "For results, name a path inside the project, and they come back. If the command only reads it, use sh -c."
    return CiroError("outside_project", f"{option} writes to {place}, but the lab's directories are read-only", hint)


class _Paths:
    def __init__(self, root: Path, data: Sequence[Data], lab: Lab) -> None:
        self._root, self._data, self._lab, self._here = root, data, lab, Path.cwd()
        self.named: list[Path] = []
        self.temporary: list[str] = []
        self.outputs: dict[Path, str] = {}

    def in_word(self, previous: str, word: str) -> str:
        """The path is the whole word, or the value of an option such as --out=PATH."""
        option, equals, value = word.partition("=")
        if equals and not os.path.lexists(word):
            return f"{option}={self.relative(value, option)}"
        return self.relative(word, previous if previous.startswith("-") and "=" not in previous else "")

    def relative(self, text: str, option: str = "") -> str:
        if not text or "\n" in text or "\0" in text:
            return text
        path = Path(os.path.abspath(os.path.expanduser(text)))
        is_absolute = os.path.isabs(os.path.expanduser(text))
        for data in self._data:
            if path.is_relative_to(data.source):
                return self._from_here(data.place / path.relative_to(data.source), text)
        typed = path
        if is_absolute and not path.is_relative_to(self._root):
            path = Path(os.path.realpath(path))
        is_output = is_written(f" {option} ")
        if not path.is_relative_to(self._root):
            on_worker = next(filter(self._lab.directory_of, [text, typed.as_posix(), path.as_posix()]), None)
            if not on_worker:
                self._check_outside(path, text, is_absolute, option)
            elif is_output:
                raise refusal_to_write(option, text)
            return on_worker or text
        if is_output:
            self.outputs[path] = option
        if exists := os.path.lexists(path):
            self.named.append(path)
        has_backslashes = os.name == "nt" and "\\" in text and exists
        return self._from_here(path, text) if is_absolute or has_backslashes else text

    def _from_here(self, path: Path, text: str) -> str:
        return Path(os.path.relpath(path, self._here)).as_posix() + "/" * text.endswith("/")

    def _check_outside(self, path: Path, text: str, is_absolute: bool, option: str) -> None:
        if _OF_SYSTEM.fullmatch(text) or text.strip("./") == "":
            return
        for_results = "For results, name a path inside the project."
        if _TEMPORARY.fullmatch(text) and (not os.path.exists(path) or (path.is_dir() and not os.listdir(path))):
            return self.temporary.append(text)
        if os.path.exists(path):
            hint = f"If the command reads it, {BOTH_FIXES.format(path=text)} {for_results}"
            raise CiroError("outside_project", f"{text} is outside the project {self._root}, and is not sent", hint)
        if not is_absolute and not path.is_relative_to(self._root.parent):
            raise CiroError("outside_project", f"what is written to {text} would not come back", for_results)
        if self._lab.shows_only_system and _PLAIN_PATH.fullmatch(text):
            hint = f"If the command reads it, {BOTH_FIXES.format(path=text)} {for_results} If it is no path, use sh -c."
            raise CiroError("outside_project", f"no worker offers {text}, and a run cannot write there", hint)
        if is_absolute and is_written(f" {option} "):
            hint = f"{for_results} If it need not come back, use sh -c."
            raise CiroError("outside_project", f"what {option} writes to {text} would not come back", hint)
        if is_absolute and any(map(os.path.isdir, list(path.parents)[:-1])):
            say(f"warning: what the command writes to {text} does not come back. {for_results}")
