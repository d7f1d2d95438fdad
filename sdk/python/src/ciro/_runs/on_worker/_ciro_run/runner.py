"""Prepares a run, starts its command, and repeats the command's exit code.

The parent directory of `outputs` belongs to the attempt, and is not saved. It has the virtual environment, the cache
and the temporary files. The worker adds those to the last save.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys

from . import environment, layout, leftovers, process, sessions
from .plan import END, FAILED, RECIPE, RUNNER_PID, SITE, TEMPORARY, End, Installed, Plan, Recipe
from .standard_input import UNSENT_NOTE, StandardInput

_SHARED_MEMORY = "/dev/shm"


def main(files: str, outputs: str) -> int:
    plan: Plan = json.load(sys.stdin.buffer)
    try:
        return _run(plan, files, outputs)
    except (OSError, environment.Unsuitable) as error:
        print(f"ciro: the run has failed on its worker: {error}", file=sys.stderr)
        return FAILED


def _run(plan: Plan, files: str, outputs: str) -> int:
    scratch = os.path.dirname(outputs)
    returns_temporary = os.path.isdir(os.path.join(scratch, TEMPORARY))
    project = layout.project_directory(outputs, plan["project"])
    variables = environment.base_variables(plan, outputs)
    recipe = _recipe_in(files)
    environment.check_python(plan, recipe)
    has_own_view = environment.has_own_view(scratch)
    layout.lay_out(plan, files, outputs, has_own_view)
    installed = Installed(os.path.realpath(sys.executable), [os.path.join(files, SITE)], variables)
    if recipe:
        # Most of its imports are of no use to other runs.
        from . import installing

        outcome = installing.install(recipe, installed, outputs, project, plan["env"])
        if isinstance(outcome, int):
            return _end(outputs, {"exit_code": outcome, "notes": []})
        installed = outcome
    variables = environment.prepare(plan, installed, scratch, project)
    directory = os.path.normpath(os.path.join(project, plan["directory"]))
    for needed in (directory, *plan["temporary"]):
        os.makedirs(needed, exist_ok=True)
    own_names = set(os.listdir(scratch))

    variables.update({"PWD": directory, RUNNER_PID: str(os.getpid())})
    host = None if plan["command"] else sessions.Host()
    sessions.describe(scratch, directory, variables)
    if host:
        ended = process.Ended(host.wait(scratch, plan["idle_secs"]), sessions.end_guests())
    else:
        stdin = StandardInput(plan, files)
        ended = process.run(plan, directory, variables, outputs, stdin.descriptor)
        if stdin.was_missed():
            ended = process.Ended(ended.exit_code or FAILED, [UNSENT_NOTE, *ended.notes])

    notes = leftovers.notes_on(files, outputs, own_names, plan["links"], has_own_view, variables.get("VIRTUAL_ENV"))
    if not returns_temporary:
        notes += leftovers.note_on_temporary(variables["TMPDIR"], "TMPDIR")
    if has_own_view and any(_SHARED_MEMORY in word for word in plan["command"]):
        notes += leftovers.note_on_temporary(_SHARED_MEMORY, _SHARED_MEMORY)
    return _end(outputs, {"exit_code": ended.exit_code, "notes": notes + ended.notes})


def _recipe_in(files: str) -> Recipe | None:
    with contextlib.suppress(FileNotFoundError), open(os.path.join(files, RECIPE), "rb") as file:
        recipe: Recipe = json.load(file)
        return recipe
    return None


def _end(outputs: str, end: End) -> int:
    # A full disk changes nothing about the command's end.
    with contextlib.suppress(OSError), open(os.path.join(outputs, END), "w") as file:
        json.dump(end, file)
    return end["exit_code"]
