"""Reads files of settings, and keeps the user's answers in the user's own file for a project.

Invariants

* That file lies outside the project, so no project can bring one.
* An answer is a name or a path, and never a variable's value.
* Adding one keeps the rest of the text as the user has written it.
"""

import json
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from .. import _own_files, _text
from .._errors import CiroError
from .._login import login_path
from .._toml import tomllib

NAME = "ciro.toml"


def path_of(root: Path) -> Path:
    return login_path().with_name("projects").joinpath(re.sub(r"\W", "", root.drive), *root.parts[1:], NAME)


def text_of(path: Path) -> str:
    """Empty if there is no such file."""
    return _text.read(path, "settings") if os.path.lexists(path) else ""


def parse(text: str, path: Path) -> dict[str, Any]:
    try:
        return dict(tomllib.loads(text))
    except tomllib.TOMLDecodeError as error:
        hint = 'A line looks like gpus = 1, timeout = "2h" or data = ["images"].'
        raise CiroError("settings", f"{path} is not valid TOML: {error}", hint) from None


def add(root: Path, items: Iterable[tuple[str, str]]) -> None:
    """Adds each value to the list of its key."""
    path = path_of(root)
    text = text_of(path)
    for key, value in items:
        text = _with_item(text, key, json.dumps(value, ensure_ascii=False))
    parse(text, path)
    _own_files.write(path.resolve(), text.encode())


def _with_item(text: str, key: str, item: str) -> str:
    found = re.search(rf"""(?m)^[ \t]*["']?{key}["']?[ \t]*=[ \t]*(\[|"(?:[^"\\]|\\.)*"|'[^']*')""", text)
    if not found:
        return text + "\n" * (text[-1:] not in ("", "\n")) + f"{key} = [{item}]\n"
    start = f"[{item}, " if found[1] == "[" else f"[{item}, {found[1]}]"
    return text[: found.start(1)] + start + text[found.end(1) :]
