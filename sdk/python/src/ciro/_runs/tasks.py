"""Decides which commands a `ciro run` starts, from which earlier files, and which of them share a run.

Invariant: a next step never gets the files of a failed command of a sweep, whenever it is submitted.
"""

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
    # The cluster ends such a task without a start, as it does if the source fails later.
    has_failed_source: bool = False

    def awaits_source(self) -> bool:
        """Whether the cluster hands over the files of the source, and only if that run completes."""
        return self.source is not None and (self.has_failed_source or not self.source.run.has_ended)


# The commands of one run. Their sources are of one earlier run.
Group = list[Task]


def of_new(each: Sequence[Each], earlier: Chosen | None, failed_sources: Sequence[Part], continues: bool) -> list[Task]:
    """A single run has one task without values. With `continues`, the command is that of the `earlier` sweep."""
    if not earlier or not earlier.is_sweep:
        source = _only_part(earlier) if earlier else None
        return [Task(values, source) for values in combinations.product(each)]
    sources = sweeps.newest_parts(earlier.runs)
    if continues:
        return _for_each(each, _to_continue(sources, earlier.name), set())
    if len(failed_sources) == len(sources):
        hint = (
            f"`ciro run --retry {earlier.name}` repeats its runs, and --from with its own command continues them. "
            f"--from {sources[0].run.name} takes the files of that run as they are."
        )
        raise CiroError("no_files", f"no run of {earlier.name} has completed", hint)
    if labels := [part.label() for part in failed_sources]:
        say(f"warning: these have not completed, so this step does not start for them: {some(labels)}")
    return _for_each(each, sources, set(failed_sources))


def _for_each(each: Sequence[Each], sources: list[Part], failed: set[Part]) -> list[Task]:
    every = combinations.product(each, [part.values() for part in sources])
    count = len(every) // len(sources)
    repeated = [source for source in sources for _ in range(count)]
    return [Task(values, source, source in failed) for values, source in zip(every, repeated, strict=True)]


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


def _to_continue(parts: list[Part], sweep: str) -> list[Part]:
    """The cluster would not continue a run that fails later, so all must have ended."""
    if not all(part.run.has_ended for part in parts):
        hint = f"`ciro logs -f {sweep}` waits for its end, and `ciro cancel {sweep}` stops it."
        raise CiroError("not_finished", f"the same command continues {sweep}, which has not ended", hint)
    kept = [part for part in parts if not _has_no_files(part)]
    if not kept:
        raise CiroError("no_files", f"no run of {sweep} has saved files", "Run the command without --from.")
    if lacking := [part.label() for part in parts if _has_no_files(part)]:
        say(f"warning: these have saved no files, and get no run: {some(lacking)}")
    return kept


def grouped(tasks: Sequence[Task], per_gpu: int) -> list[Group]:
    """A run starts from one archive, so tasks with the files of different runs cannot share one."""
    groups = []
    for _, alike in itertools.groupby(tasks, key=_start_of):
        together = list(alike)
        groups += [together[first : first + per_gpu] for first in range(0, len(together), per_gpu)]
    return groups


def _start_of(task: Task) -> tuple[str, bool] | None:
    return (task.source.run.id, task.awaits_source()) if task.source else None
