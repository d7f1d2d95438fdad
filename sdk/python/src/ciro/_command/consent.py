"""A project's settings are somebody else's code. This finds the lines that need the user's consent, and asks for it."""

import json
import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from .. import _git
from .._errors import CiroError
from .._runs import screen, selection
from .._runs.placement import full_image_name

_GPUS_MAX, _SECONDS_MAX = 1, 8 * 3600
_REASONS = {
    "data": "sends a path that git ignores, or one outside the project",
    "env": "passes on your variable, or gives the run a path or an address",
    "exclude": "sends what would be left out",
    "from": "sends the files of another run",
    "gpus": "pays for more than one GPU",
    "image": "runs an image from that address",
    "include": "sends what would be left out",
    "into": "writes outside the project",
    "max-price": "sets your limit of money",
    "needs": "reads a path outside the project",
    "notify": "tells that address of the run's end",
    "port": "opens an address on this machine",
    "requirements": "reads a file that git ignores, or one outside the project",
    "secret": "passes on your secret",
    "timeout": "pays for more than 8 hours",
    "trusted": "lets strangers' workers read the project",
    "worker": "sends the project to that worker",
}


class Line(NamedTuple):
    """A value of a file of settings, or one item of a list there."""

    key: str
    written: Any
    # As its option would give it.
    value: Any
    text: str

    @classmethod
    def of(cls, key: str, written: Any, value: Any) -> "Line":
        return cls(key, written, value, f"{key} = {json.dumps(written, ensure_ascii=False)}")

    def option(self) -> str:
        if isinstance(self.written, bool):
            return f"--{'' if self.written else 'no-'}{self.key}"
        return f"--{self.key} {shlex.quote(str(self.value if isinstance(self.value, str | Path) else self.written))}"


def is_needed(line: Line, root: Path) -> bool:
    match line.key:
        case "gpus":
            return bool(line.value > _GPUS_MAX)
        case "timeout":
            return bool(line.value > _SECONDS_MAX)
        case "trusted":
            return not line.value
        case "exclude":
            return "!" in line.value
        case "image":
            return not full_image_name(line.value).startswith("docker.io/")
        case "env":
            is_path = line.value[1] and os.path.lexists(path := os.path.expanduser(line.value[1]))
            return "=" not in line.written or "://" in line.written or bool(is_path and not _is_plain(Path(path), root))
        case "data":
            return not _is_plain(selection.data_of(line.value, root).source, root)
        case "requirements":
            return not _is_plain(line.value, root)
        case "into":
            return not line.value.resolve().is_relative_to(root)
    return line.key in _REASONS


def _is_plain(path: Path, root: Path) -> bool:
    """Whether a run would get all of it without any option."""
    path = path.resolve()
    if path == root:
        return True
    if not path.is_relative_to(root) or _git.ignores(path):
        return False
    return not path.is_dir() or _has_only_plain(path.as_posix(), _git.ignored_in(path), root)


def _has_only_plain(directory: str, of_git: _git.Ignored, root: Path) -> bool:
    for entry in list(os.scandir(directory)):
        path, is_directory = f"{directory}/{entry.name}", entry.is_dir(follow_symlinks=False)
        if of_git.has(path, is_directory) or (
            entry.is_symlink() and (entry.is_dir() or not _is_plain(Path(path), root))
        ):
            return False
        if is_directory and not _has_only_plain(path, of_git.entering(path, os.path.exists(f"{path}/.git")), root):
            return False
    return True


def obtain(lines: Sequence[Line], project_path: Path, own_path: Path) -> None:
    """Returns only if the user has agreed to all."""
    if not screen.can_ask():
        listed = "\n".join(f"  {line.text}, which {_REASONS[line.key]}" for line in lines)
        hint = (
            f"To agree for this run, add: {' '.join(line.option() for line in lines)}\n"
            f"To agree once, run it on a terminal, or put such lines into {own_path}"
        )
        raise CiroError("no_consent", f"you have not agreed to these lines of {project_path}:\n{listed}", hint)
    for line in lines:
        if not screen.ask(f"{project_path} has {line.text}, which {_REASONS[line.key]}. Agree from now on?"):
            hint = f"Remove it, or overrule it on the command line or in {own_path}. --without drops a path or a name."
            raise CiroError("no_consent", f"you have not agreed to {line.text}", hint)
