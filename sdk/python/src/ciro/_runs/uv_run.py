"""Reads the options of a leading `uv run`. They choose the run's packages, and the command after them is the run's."""

import argparse
from collections.abc import Sequence
from typing import NamedTuple, NoReturn

from .._errors import CiroError

# `uv export` has these too.
_SWITCHES = ("--all-extras", "--all-groups", "--no-dev", "--only-dev", "--no-default-groups", "--all-packages")
_WITH_VALUES = ("--extra", "--no-extra", "--group", "--no-group", "--only-group", "--package")
# They say how uv treats the environment here, and a run has its own.
_WITHOUT_EFFECT = ("--locked", "--active", "--exact", "--isolated", "--offline", "--quiet", "-q")


class UvRun(NamedTuple):
    # The options that choose extras, groups and members, each as one word.
    choices: list[str]
    # Further lines of requirements.
    added: list[str]
    # The value of --python, or empty.
    python: str
    # Whether it takes the lock as it is.
    is_frozen: bool


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        hint = "A run takes its options for extras and groups, --with and --python. --env NAME passes a variable."
        raise CiroError("usage", f"`uv run` in a run: {message}", hint)


def parse(words: Sequence[str]) -> tuple[UvRun, list[str]]:
    """`words` follow `uv run`. Also returns the command that uv would start."""
    parser = _Parser(add_help=False, allow_abbrev=False)
    for switch in _SWITCHES:
        parser.add_argument(switch, dest="choices", action="append_const", const=switch, default=[])
    for option in _WITH_VALUES:
        parser.add_argument(option, dest="choices", action="append", type=f"{option}={{}}".format)
    parser.add_argument("--frozen", "--no-sync", action="store_true")
    parser.add_argument(*_WITHOUT_EFFECT, action="store_true")
    parser.add_argument("--with", "-w", dest="added", action="append", default=[])
    parser.add_argument("--with-requirements", dest="added", action="append", type="-r {}".format)
    parser.add_argument("--python", "-p", default="")
    parser.add_argument("--module", "-m", action="store_true")
    parser.add_argument("--script", "-s", action="store_true")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    given = parser.parse_args(words)
    command = given.command[1:] if given.command[:1] == ["--"] else given.command
    if command and given.module:
        command = ["python", "-m", *command]
    elif command and (given.script or command[0].endswith(".py")):
        command = ["python", *command]
    return UvRun(given.choices, given.added, given.python, given.frozen), command
