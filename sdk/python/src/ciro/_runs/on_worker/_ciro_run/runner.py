"""Prepares a run, starts its command, and repeats the command's exit code.

The parent directory of `outputs` belongs to the attempt, and is not saved. It has the virtual environment, the cache
and the temporary files. The worker adds those to the last save.

Invariant: a resumed attempt repeats only those of several commands that had not ended by themselves.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import signal
import sys
import time
from typing import NamedTuple

from . import changes, environment, layout, leftovers, process, sent, sessions
from .plan import (
    COMMAND_MARK,
    END,
    FAILED,
    HOME,
    PROJECT,
    RECIPE,
    RUNNER_PID,
    SITE,
    TEMPORARY,
    End,
    Installed,
    Plan,
    Recipe,
    part_directory,
)
from .standard_input import UNSENT_NOTE, StandardInput

_SHARED_MEMORY = "/dev/shm"


def main(files: str, outputs: str) -> int:
    plan: Plan = json.load(sys.stdin.buffer)
    try:
        return _run(plan, files, outputs)
    except (OSError, environment.Unsuitable) as error:
        print(f"ciro: the run has failed on its worker: {error}", file=sys.stderr)
        return FAILED


class _Place(NamedTuple):
    """Where one command runs."""

    files: str
    outputs: str
    project: str
    # For its virtual environment and its mark.
    scratch: str
    has_own_view: bool
    # The runner began at this monotonic time. A command's time includes the installation, as that of a run does.
    began: float


def _run(plan: Plan, files: str, outputs: str) -> int:
    scratch = os.path.dirname(outputs)
    returns_temporary = os.path.isdir(os.path.join(scratch, TEMPORARY))
    project = layout.project_directory(outputs, plan["project"])
    variables = environment.base_variables(plan, outputs)
    recipe = _recipe_in(files)
    environment.check_python(plan, recipe)
    place = _Place(files, outputs, project, scratch, environment.has_own_view(scratch), time.monotonic())
    _lay_out(plan, place)
    installed = Installed(os.path.realpath(sys.executable), [os.path.join(files, SITE)], variables)
    if recipe:
        # Most of its imports are of no use to other runs.
        from . import installing

        outcome = installing.install(recipe, installed, outputs, project, plan["env"])
        if isinstance(outcome, int):
            return _end(outputs, {"exit_code": outcome, "notes": []})
        installed = outcome
    directory, variables = _prepare(plan, installed, place)
    own_names = set(os.listdir(scratch))
    if plan["command"]:
        sessions.describe(scratch, directory, variables)
    if plan["parts"]:
        end = _run_parts(plan, installed, place)
    else:
        end = _run_command(plan, directory, variables, place)

    end["notes"] += leftovers.note_on_above(scratch, own_names)
    if not returns_temporary:
        end["notes"] += leftovers.note_on_temporary(variables["TMPDIR"], "TMPDIR")
    if place.has_own_view and any(_SHARED_MEMORY in word for word in plan["command"]):
        end["notes"] += leftovers.note_on_temporary(_SHARED_MEMORY, _SHARED_MEMORY)
    return _end(outputs, end)


def _lay_out(plan: Plan, place: _Place) -> None:
    """With several commands, the top has the code for the installation. It comes last: see `changes.repeat`."""
    files, outputs = place.files, place.outputs
    sent.begin(outputs)
    if not plan["parts"] and not any(plan["sources"]):
        layout.lay_out(plan, files, outputs, place.has_own_view)
        return
    from . import earlier_files

    # A save must not find the earlier files on their way.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    changes.hand_to_parts(outputs)
    if not layout.is_of_this_job(outputs):
        earlier_files.hand_out(plan, files, outputs)
    parts = [os.path.join(outputs, part_directory(number)) for number in range(len(plan["parts"]))]
    for directory in filter(_is_due, parts):
        os.makedirs(os.path.join(directory, HOME), exist_ok=True)
        layout.lay_out(plan, files, directory, place.has_own_view, is_part=True)
    layout.lay_out(plan, files, outputs, place.has_own_view)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _is_due(outputs: str) -> bool:
    """Whether one of several commands has still to run."""
    end = _end_in(outputs)
    return not layout.is_of_this_job(outputs) or end is None or end["is_interrupted"]


def _prepare(plan: Plan, installed: Installed, place: _Place) -> tuple[str, dict[str, str]]:
    """Returns the command's directory and its variables."""
    variables = environment.prepare(plan, installed, place.scratch, place.project, place.has_own_view)
    directory = os.path.normpath(os.path.join(place.project, plan["directory"]))
    for needed in (directory, *plan["temporary"]):
        os.makedirs(needed, exist_ok=True)
    return directory, {**variables, "PWD": directory, RUNNER_PID: str(os.getpid())}


def _run_command(plan: Plan, directory: str, variables: dict[str, str], place: _Place) -> End:
    if plan["command"]:
        stdin, mark = StandardInput(plan, place.files), os.path.join(place.scratch, COMMAND_MARK)
        ended = process.run(plan, directory, variables, place.outputs, stdin.descriptor, mark)
        if stdin.was_missed():
            ended = ended._replace(exit_code=ended.exit_code or FAILED, notes=[UNSENT_NOTE, *ended.notes])
    else:
        host = sessions.Host()
        sessions.describe(place.scratch, directory, variables)
        ended = process.Ended(host.wait(place.scratch, plan["idle_secs"]), sessions.end_guests())
    venv = variables.get("VIRTUAL_ENV")
    notes = leftovers.notes_on(place.files, place.outputs, plan["links"], place.has_own_view, venv)
    end: End = {"exit_code": ended.exit_code, "notes": notes + ended.notes}
    if plan["parts"]:
        end["seconds"], end["is_interrupted"] = time.monotonic() - place.began, ended.is_interrupted
    if plan["finds_metrics"]:
        from . import metrics

        metrics.add_to(end, place.outputs)
    return end


def _run_parts(plan: Plan, installed: Installed, top: _Place) -> End:
    """The run fails with the first command that has failed."""
    from . import parts

    places = [_place_of_part(top, number) for number in range(len(plan["parts"]))]
    runners = {
        number: parts.Runner(plan["parts"][number]["label"], functools.partial(_run_part, plan, installed, it, number))
        for number, it in enumerate(places)
        if _is_due(it.outputs)
    }
    mark = os.path.join(top.scratch, COMMAND_MARK)
    codes = parts.run_all(runners, mark)
    if not any(os.path.lexists(os.path.join(it.scratch, COMMAND_MARK)) for it in places):
        with contextlib.suppress(OSError):
            os.unlink(mark)
    ends = [_end_in(it.outputs) for it in places]
    all_codes = [end["exit_code"] if end else codes[number] for number, end in enumerate(ends)]
    for number, code in enumerate(all_codes):
        if code:
            print(f"ciro: {plan['parts'][number]['label']} has ended with exit code {code}", file=sys.stderr)
    return {"exit_code": next(filter(None, all_codes), 0), "notes": [], "parts": ends}


def _place_of_part(top: _Place, number: int) -> _Place:
    outputs, scratch = os.path.join(top.outputs, part_directory(number)), os.path.join(top.scratch, f".ciro-{number}")
    return top._replace(outputs=outputs, project=os.path.join(outputs, PROJECT), scratch=scratch)


def _run_part(plan: Plan, installed: Installed, place: _Place, number: int) -> int:
    from . import gpu_share

    part = plan["parts"][number]
    own: Plan = {**plan, "command": part["command"], "env": part["env"], "merges_streams": True, "terminal": None}
    os.mkdir(place.scratch)
    directory, variables = _prepare(own, environment.of_part(installed, place.outputs, number), place)
    gpu_share.divide(variables, len(plan["parts"]), part["env"])
    return _end(place.outputs, _run_command(own, directory, variables, place))


def _end_in(outputs: str) -> End | None:
    with contextlib.suppress(OSError, ValueError), open(os.path.join(outputs, END), "rb") as file:
        end: End = json.load(file)
        return end
    return None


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
