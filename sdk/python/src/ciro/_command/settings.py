"""Defaults for the options of `ciro run`: those of the project, and the user's own for that project.

Invariants

* The command line wins over the user's file, and that over the project's. Lists add up.
* A value passes the checks of its option, and a path begins at the file's project.
* A line of the project that sends more, spends more or protects less needs the user's consent.
"""

import argparse
import difflib
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .._errors import CiroError
from .._runs import own_settings
from .._runs.screen import say
from . import consent
from .consent import Line

_AGREED = "agreed"
_MISNAMED = ("ciro.toml.txt", ".ciro.toml")
# `ciro shell` has no such options.
_ONLY_OF_RUN = ("preemptible", "ssh", "no-ssh")
_PATHS = ("data", "include", "requirements", "into", "without")
# A later layer replaces these lists.
_WHOLE_LISTS = ("requirements", "port")
_OPPOSITES = [("ssh", "no-ssh"), ("port", "no-ssh"), ("requirements", "no-packages"), ("into", "detach")]
# `--without NAME` takes NAME out of these lists of an earlier layer, and they take it out of that.
_SENDING = ("env", "secret", "data", "include")

Options = Mapping[str, argparse.Action]


def apply(given: argparse.Namespace, options: Options, root: Path) -> None:
    """Fills in what the command line does not give. `options` are by their keys, and their default is None or []."""
    own_path = own_settings.path_of(root)
    own_table = own_settings.parse(own_settings.text_of(own_path), own_path)
    agreed = _as_list(own_table.pop(_AGREED, []))
    project_path, table = _of_project(root)
    own = _lines(own_table, options, own_path, root)
    of_project = _lines(table, options, project_path, project_path.parent)
    if paths := [str(path) for path, lines in [(project_path, of_project), (own_path, own)] if lines]:
        say(f"settings: {', and '.join(paths)}")
    _add(given, options, [line for line in own if not _is_overruled(line, given, options)])
    wanted = [line for line in of_project if not _is_overruled(line, given, options)]
    if asked := [line for line in wanted if line.text not in agreed and consent.is_needed(line, root)]:
        consent.obtain(asked, project_path, own_path)
        own_settings.add(root, [(_AGREED, line.text) for line in asked])
    _add(given, options, wanted)


def take_over(given: argparse.Namespace, table: Mapping[str, Any], name: str) -> list[Line]:
    """Fills in the options of an earlier run with that name, and returns those that the command line has left."""
    lines = _lines(table, given.options, Path(name), Path.cwd())
    taken = [line for line in lines if not _is_overruled(line, given, given.options)]
    _add(given, given.options, taken)
    return taken


def _of_project(root: Path) -> tuple[Path, dict[str, Any]]:
    """The nearest file with settings, from the current directory up to the root."""
    here = Path.cwd()
    for directory in (it for it in [here, *here.parents] if it.is_relative_to(root)):
        path, pyproject = directory / own_settings.NAME, directory / "pyproject.toml"
        if misnamed := next(filter(Path.is_file, map(directory.joinpath, _MISNAMED)), None):
            raise CiroError("settings", f"{misnamed} has no effect under that name", f"Rename it to {path.name}.")
        table = _in_pyproject(pyproject)
        if table is not None and path.exists():
            raise CiroError("settings", f"both {path} and {pyproject} have settings", "Keep them in one of the two.")
        if table is not None:
            return pyproject, table
        if os.path.lexists(path):
            return path, own_settings.parse(own_settings.text_of(path), path)
    return root / own_settings.NAME, {}


def _in_pyproject(path: Path) -> dict[str, Any] | None:
    """A damaged file is no fault here, unless it is about ciro."""
    if not path.is_file() or not re.search(rb"(?i)\bciro\s*[]=.]", path.read_bytes().replace(b"\0", b"")):
        return None
    document = own_settings.parse(own_settings.text_of(path), path)
    tables = {
        f"{top}.{name}": it for top, below in document.items() if isinstance(below, dict) for name, it in below.items()
    }
    for name in [*document, *tables]:
        if name != "tool.ciro" and name.lower() in ("ciro", "tool.ciro", "tools.ciro"):
            raise CiroError("settings", f"[{name}] in {path} has no effect", "Write [tool.ciro].")
    if not isinstance(table := tables.get("tool.ciro"), dict | None):
        raise CiroError("settings", f"tool.ciro in {path} is no table", "Write [tool.ciro], and the settings below it.")
    return table


def _lines(table: Mapping[str, Any], options: Options, path: Path, base: Path) -> list[Line]:
    """One for each value, and for each item of a list."""
    lines = []
    for key, value in table.items():
        if key in _ONLY_OF_RUN and key not in options:
            continue
        if key not in options:
            raise _unknown(key, value, options, path)
        if key == "env" and isinstance(value, dict):
            value = [f"{name}={_scalar(it)}" for name, it in value.items()]
        for item in _as_list(value) if options[key].default == [] else [value]:
            try:
                lines.append(Line.of(key, item, _parsed(key, item, options[key], base)))
            except (argparse.ArgumentTypeError, ValueError) as error:
                raise CiroError("settings", f"{key} in {path}: {error}") from None
    return [line for line in lines if not _has_nothing_to_pass(line)]


def _unknown(key: str, value: object, options: Options, path: Path) -> CiroError:
    nearest = difflib.get_close_matches(key.lower().lstrip("-"), options, n=1, cutoff=0)[0]
    hint = f"The nearest one is {nearest}. `ciro run --help` lists all."
    if isinstance(value, dict) and nearest != "env":
        hint = f"Remove the line [{key}…]: the settings need no such heading."
    return CiroError("settings", f"{path} has the unknown setting {key}", hint)


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _scalar(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _parsed(key: str, value: object, option: argparse.Action, base: Path) -> Any:
    if option.nargs == 0:
        if not isinstance(value, bool):
            raise ValueError("expected true or false, without quotes")
        return value
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise ValueError("expected a text or a number")
    text = str(value)
    if not text or not text.isprintable():
        raise ValueError("the value is empty or has a control character. Write a path with / between its parts")
    if key in _PATHS and not (key == "without" and text in os.environ):
        text = _from_here(key, text, base)
    if key in ("env", "secret") and text.isidentifier() and text not in os.environ:
        return None
    parsed = option.type(text) if callable(option.type) else text
    if option.choices and parsed not in option.choices:
        raise ValueError(f"expected {option.metavar}")
    return parsed


def _from_here(key: str, text: str, base: Path) -> str:
    name, equals, path = text.partition("=")
    if key == "data" and equals and not (base / text).exists():
        return f"{os.path.relpath(base / name)}={_from_here('', path, base)}"
    return text if os.path.isabs(os.path.expanduser(text)) else os.path.relpath(base / text)


def _has_nothing_to_pass(line: Line) -> bool:
    """The command would not have an unset variable or a missing path here either."""
    return line.value is None or (line.key == "include" and not os.path.lexists(os.path.expanduser(line.value)))


def _is_overruled(line: Line, given: argparse.Namespace, options: Options) -> bool:
    def value_of(key: str) -> Any:
        return getattr(given, options[key].dest) if key in options else None

    if any(value_of(other) for pair in _OPPOSITES if line.key in pair for other in pair if other != line.key):
        return True
    if options[line.key].default != [] or line.key in _WHOLE_LISTS:
        return value_of(line.key) not in (None, [])
    rivals = [*_SENDING, "without"] if line.key in (*_SENDING, "without") else [line.key]
    return _subject(line.value) in {_subject(it) for key in rivals for it in value_of(key)}


def _subject(item: str | tuple[str, str]) -> str:
    """The variable or the path that an item of a list is about."""
    return os.path.normpath(item.partition("=")[0] if isinstance(item, str) else item[0])


def _add(given: argparse.Namespace, options: Options, lines: list[Line]) -> None:
    """Items go before those of later layers, since the last pattern of `exclude` wins."""
    for line in reversed(lines):
        option = options[line.key]
        setattr(given, option.dest, [line.value, *getattr(given, option.dest)] if option.default == [] else line.value)
