"""Decides which commands a `ciro run` starts, from which earlier files, and which of them share a run."""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

from .._errors import CiroError
from . import combinations, sweeps
from .combinations import Each, Values
from .on_worker._ciro_run.names import some
from .run import Part
from .screen import say
from .sweeps import Chosen


class Task(NamedTuple):
    """One command."""

    values: Values
    # The command whose files it starts with.
    source: Part | None


# The commands of one run. Their sources are of one earlier run.
Group = list[Task]


def of_new(each: Sequence[Each], earlier: Chosen | None, failed_sources: Sequence[Part]) -> list[Task]:
    """A single run has one task without values."""
    if not earlier or not earlier.is_sweep:
        source = _only_part(earlier) if earlier else None
        return [Task(values, source) for values in combinations.product(each)]
    sources = _with_files(sweeps.newest_parts(earlier.runs), earlier.name, failed_sources)
    every = combinations.product(each, [part.values() for part in sources])
    count = len(every) // len(sources)
    return [Task(values, sources[place // count]) for place, values in enumerate(every)]


def of_retry(failed: Sequence[Part], earlier: Chosen | None, failed_sources: Sequence[Part]) -> list[Task]:
    """`earlier` is what the sweep has started from. A step that has waited for it still needs it completed."""
    if not earlier:
        return [Task(part.values(), None) for part in failed]
    parts = sweeps.newest_parts(earlier.runs) if earlier.is_sweep else [_only_part(earlier)]
    count = len(parts[0].values()) if earlier.is_sweep else 0
    sources = {tuple(part.values().items())[:count]: part for part in parts}
    tasks = []
    for part in failed:
        source = sources.get(tuple(part.values().items())[:count])
        if not source or _has_no_files(source) or (part.run.job.get("after") and source in failed_sources):
            hint = f"First run: ciro run --retry {earlier.name}" if earlier.is_sweep else "Start a new sweep."
            raise CiroError("no_files", f"{part.label()} needs a run of {earlier.name} that has completed", hint)
        tasks.append(Task(part.values(), source))
    return tasks


def _only_part(chosen: Chosen) -> Part:
    first, *others = chosen.runs[0].parts()
    if others:
        detail = f"{chosen.name} has the files of {len(others) + 1} commands"
        raise CiroError("usage", detail, f"--from {first.run.sweep} starts a run for each command of its sweep.")
    return first


def _has_no_files(part: Part) -> bool:
    job = part.run.job
    return part.run.has_ended and part.run.state != "completed" and not job.get("saved") and not job.get("last_saves")


def _with_files(parts: list[Part], sweep: str, failed: Sequence[Part]) -> list[Part]:
    kept = [part for part in parts if not _has_no_files(part)]
    if not kept:
        raise CiroError("no_files", f"no run of {sweep} has saved files", "Run the command without --from.")
    if lacking := [part.label() for part in parts if _has_no_files(part)]:
        say(f"warning: these have saved no files, and get no run: {some(lacking)}")
    if labels := [part.label() for part in failed if not _has_no_files(part)]:
        say(f"warning: these have not completed, and their files are taken as they are: {some(labels)}")
    return kept


def grouped(tasks: Sequence[Task], per_gpu: int) -> list[Group]:
    """A run starts from one archive, so tasks with the files of different runs cannot share one."""
    groups = []
    for _, alike in itertools.groupby(tasks, key=lambda task: task.source and task.source.run.id):
        together = list(alike)
        groups += [together[first : first + per_gpu] for first in range(0, len(together), per_gpu)]
    return groups
