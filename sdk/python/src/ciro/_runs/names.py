"""Gives a new run or sweep its name."""

import random
import re
from pathlib import PurePath

from .._errors import CiroError
from .._transport import Transport
from . import command_line, run

# A sweep's runs add a dot and a number to its name.
_SWEEP_MAX = 56
_LETTERS = "abcdefghjkmnpqrstuvwxyz23456789"


async def free_name(transport: Transport, given: str | None, command: list[str] | None, is_sweep: bool) -> str:
    if not given:
        return f"{_stem_of(command)}-{''.join(random.choices(_LETTERS, k=5))}"
    if is_sweep and len(given) > _SWEEP_MAX:
        raise CiroError("usage", f"the name of a sweep may have {_SWEEP_MAX} characters")
    if await run.newest(transport, name=given) or await run.newest(transport, tag=given):
        raise CiroError("name_taken", f"you have a run with the name {given}", "Choose another --name.")
    return given


def _stem_of(command: list[str] | None) -> str:
    if command is None:
        return "shell"
    words = command_line.parse(command).words
    scripts = (PurePath(word) for word in words if re.fullmatch(r"[^\s=]+\.(py|sh)", word))
    script = next((path.stem for path in scripts), PurePath(words[0]).name.removesuffix(".exe"))
    return re.sub("[^a-z0-9]+", "-", script.lower())[:20].strip("-") or "run"
